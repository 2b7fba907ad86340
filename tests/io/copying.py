"""Plans, reads, writes and commits as a shuffle does, in this process and into one partition."""

import pyarrow as pa

from laminar.batch.output.publisher import publish
from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.io.commit.output import open_output
from laminar.io.commit.tables import open_table
from laminar.io.input_options import InputOptions
from laminar.io.output_options import OutputOptions
from laminar.io.target import File
from laminar.io.write.part_files import part_files
from laminar.io.write.partition_output import PartitionOutput
from laminar.io.write.writers import WriterBudget
from laminar.repartition.worker.file_sink import encoding_of


def copy(source, out, *, select=None, whole=False, output_format="parquet", **writing):
    """Returns the notes as one text. The key is ``id``."""
    options = {"reading": InputOptions(select=select), "writing": OutputOptions(**writing)}
    spec = JobSpec(
        inputs=(str(source),), by=("id",), out=out, output_format=output_format, **options
    )
    table = open_table(spec.target)
    spec = spec.for_table(table.writing if table else None)
    plan = make_plan(spec, whole_csv=whole)
    reader = SplitReader(spec, plan.layout)
    batches = [batch for split in plan.splits for batch in reader.batches(split)]
    encoding, budget = encoding_of(spec, plan.layout), WriterBudget(1 << 20, 1 << 24)
    with open_output(spec.target, "0") as output:
        files = part_files(output.place)
        writer = PartitionOutput(files, f"0.{output_format}", encoding, budget, spec.writing)
        for batch in batches:
            writer.write(pa.Table.from_batches([batch]))
        written = [File(one.name, 0, one.rows, one.size_bytes, "") for one in writer.close()]
        files.receipts(file.name for file in written)
        publish(spec, output, table, written, plan.layout.schema)
    return "\n".join(plan.notes)
