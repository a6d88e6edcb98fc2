"""Tests the formatting of tables, and that the pages have the tables that the runner writes."""

import re
import unittest

from .programs import ROOT
from .publish import TABLES
from .run import BenchmarkError
from .tables import Row, Table, two_digits


class TablesTest(unittest.TestCase):
    def test_figures_have_two_significant_digits(self) -> None:
        for number, text in {114_930: "110,000", 848: "850", 9.96: "10", 1.384: "1.4", 0.488: "0.49", 0: "0"}.items():
            self.assertEqual(two_digits(number), text)

    def test_a_table_replaces_only_its_own_part_of_the_page(self) -> None:
        table = Table("own", "page.md", ("Quorate",), [Row("Write latency", "writes", "p50_ms", "ms")])
        page = "<!-- table own -->\nold\n<!-- end -->\ntext\n<!-- table other -->\nold\n<!-- end -->\n"
        content = table.format({"writes": {"Quorate": {"p50_ms": 1.384}}})
        self.assertEqual(content, "| | Quorate |\n|---|--:|\n| Write latency | 1.4 ms |")
        self.assertEqual(table.insert(page, content), page.replace("old", content, 1))
        self.assertRaises(BenchmarkError, table.insert, "text", content)

    def test_the_pages_have_exactly_the_measured_tables(self) -> None:
        for page in {table.page for table in TABLES}:
            names = re.findall(r"<!-- table (\S+) -->", (ROOT / page).read_text())
            self.assertCountEqual(names, [table.name for table in TABLES if table.page == page])
