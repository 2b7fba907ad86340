"""Java libraries for Flink and Spark, downloaded once with Maven."""

from __future__ import annotations

import shutil
from pathlib import Path

from benchmarks.process import PeerMissing, run_command

TIMEOUT_SECONDS = 600.0
DEPENDENCY = (
    "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
)
POM = (
    "<project><modelVersion>4.0.0</modelVersion><groupId>benchmarks</groupId>"
    "<artifactId>jars</artifactId><version>1</version><dependencies>{}</dependencies></project>"
)


def jars(cache: Path, *artifacts: str) -> list[str]:
    """The paths of ``artifacts`` (``group:name:version``) and their runtime dependencies."""
    folder = cache / "jars" / artifacts[0].replace(":", "-")
    if not (folder / "complete").exists():
        if shutil.which("mvn") is None:
            raise PeerMissing(f"Maven is required to download {artifacts[0]}")
        folder.mkdir(parents=True, exist_ok=True)
        pom = folder / "pom.xml"
        pom.write_text(POM.format("".join(DEPENDENCY.format(*it.split(":")) for it in artifacts)))
        command = ["mvn", "-q", "-B", "-f", str(pom), "dependency:copy-dependencies"]
        command += ["-DincludeScope=runtime", f"-DoutputDirectory={folder}"]
        run_command(command, timeout_seconds=TIMEOUT_SECONDS)
        (folder / "complete").touch()
    return sorted(map(str, folder.glob("*.jar")))
