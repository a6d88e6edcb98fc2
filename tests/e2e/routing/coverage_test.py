"""The scenarios cover the whole Policy message, and the whole table in the manual."""

import importlib
import inspect
from pathlib import Path

from quorate.v1.registry_pb2 import Policy

from .table import TABLE


def scenarios():
    """Yields each scenario's row, settings and fixtures, whether or not this run has selected it."""
    for file in Path(__file__).parent.glob("*_test.py"):
        for name, test in vars(importlib.import_module(f".{file.stem}", __package__)).items():
            for mark in getattr(test, "pytestmark", []) if name.startswith("test_") else []:
                if mark.name == "covers":
                    yield mark.args[0], mark.args[1:], inspect.signature(test).parameters


def settings_of(message):
    """Yields the path of each scalar field, and the name of each enum value."""
    for field in message.fields:
        if field.message_type:
            yield from (f"{field.name}.{inner}" for inner in settings_of(field.message_type))
        elif field.enum_type:
            yield from field.enum_type.values_by_name
        else:
            yield field.name


def test_each_setting_of_a_policy_has_a_scenario():
    assert {setting for _, settings, _ in scenarios() for setting in settings} == set(settings_of(Policy.DESCRIPTOR))


def test_each_row_of_the_table_has_a_scenario():
    assert {row for row, _, _ in scenarios()} == set(TABLE)


def test_each_exception_in_the_table_has_a_scenario():
    libraries = ("rust", "python", "go", "java")
    exceptions = {row for row, cells in TABLE.items() if any(cells[library] != "yes" for library in libraries)}
    assert exceptions <= {row for row, _, fixtures in scenarios() if "others" in fixtures}
