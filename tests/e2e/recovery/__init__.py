"""Takes long-lived objects and long-running commands through a late token, a withdrawn right and full budgets.

It uses the drivers of ../libraries, and so requires Go, a JDK and Maven. Select as in -k "late_token and python".
"""
