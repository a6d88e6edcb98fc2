"""Tests every page of the web console in a real browser.

CHROMIUM=path    use this browser instead of the one on PATH
CHILDREN=number  the children of the large node (default 30,000); creating them dominates the run time
PICTURES=path    save screenshots of each page in this directory: light, dark and phone width
"""
