"""The steps of TestSandboxesForkBucket. Each takes the directory of the dataset."""

import os
import sys

import pyarrow as pa
import pyarrow.parquet as pq

ROWS = 600_000


def generate(root):
    """Writes a partitioned dataset whose files have several blocks each."""
    rows = range(ROWS)
    table = pa.table({"year": [2020 + i % 3 for i in rows], "fare": rows, "padding": [os.urandom(24) for _ in rows]})
    pq.write_to_dataset(table, f"{root}/trips", partition_cols=["year"], row_group_size=50_000)


def aggregate(root, function):
    table = pq.read_table(f"{root}/trips")
    table.validate(full=True)
    result = table.group_by("year").aggregate([("fare", function)]).sort_by(f"fare_{function}")
    os.makedirs(f"{root}/results")
    pq.write_table(result, f"{root}/results/fares.parquet")
    show(root)


def show(root):
    table = pq.read_table(f"{root}/results/fares.parquet")
    print(*table.drop_columns("year").column(0).to_pylist())


{"generate": generate, "aggregate": aggregate, "show": show}[sys.argv[1]](*sys.argv[2:])
