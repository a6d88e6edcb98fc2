"""Tests login by JWT on every frontend, with tokens from PyJWT."""
