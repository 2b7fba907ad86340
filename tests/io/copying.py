"""Plans, reads, writes and commits as a shuffle does, in this process and into one partition."""

import pyarrow as pa

from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.io.commit.tables import add_output, open_table
from laminar.io.input_options import InputOptions
from laminar.io.output_options import OutputOptions
from laminar.io.target import File
from laminar.io.write.part_files import FolderFiles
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
    reader, files = SplitReader(spec, plan.layout), FolderFiles(out)
    batches = [batch for split in plan.splits for batch in reader.batches(split)]
    encoding, budget = encoding_of(spec, plan.layout), WriterBudget(1 << 20, 1 << 24)
    out.mkdir(parents=True)
    output = PartitionOutput(files, f"0.{output_format}", encoding, budget, spec.writing)
    for batch in batches:
        output.write(pa.Table.from_batches([batch]))
    written = [File(one.name, 0, one.rows, one.size_bytes, "") for one in output.close()]
    if table is not None:
        add_output(table, spec.target, written, plan.layout.schema)
    return "\n".join(plan.notes)
