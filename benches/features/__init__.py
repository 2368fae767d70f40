"""Compares the cost of each feature with a yardstick that does similar work in the simplest way.

`benches/report.py features` installs the requirements, runs this package and stores its table.
"""
