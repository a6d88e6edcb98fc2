"""Tests the export of spans to an OpenTelemetry collector."""
