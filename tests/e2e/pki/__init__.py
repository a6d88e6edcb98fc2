"""Tests certificates from openssl 3 and keytool, their renewal and revocation, and how clients learn of a denial."""
