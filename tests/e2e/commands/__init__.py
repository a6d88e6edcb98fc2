"""Uses the command line and the server's settings as a newcomer would."""
