"""Calls services through all four libraries, under each setting of a policy.

LANGUAGES=names   test only these (default "rust python go java")
"""
