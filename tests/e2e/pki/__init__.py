"""Tests certificates from openssl 3 and keytool, their renewal and revocation, and how clients learn of a denial.

SKIP=pkcs12   skip the files that need this build feature
"""
