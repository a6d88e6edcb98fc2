"""Tests the export of spans to an OpenTelemetry collector. The server must have its default features."""
