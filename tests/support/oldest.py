"""Install the project with the oldest declared version of each dependency: python -m tests.support.oldest EXTRA..."""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def oldest_versions():
    """Return a pip constraint for each lower bound in pyproject.toml."""
    requirements = (ROOT / "pyproject.toml").read_text("utf-8").partition("\ndependencies = [")[2]
    bounds = re.findall(r'"([\w.-]+)(?:\[\w+\])?>=([\d.]+)[^;"]*(;[^"]*)?"', requirements)
    return [f"{name}=={version}{marker}" for name, version, marker in bounds]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        constraints = Path(folder, "oldest.txt")
        constraints.write_text("\n".join(oldest_versions()))
        project = f"{ROOT}[{','.join(sys.argv[1:])}]"
        sys.exit(subprocess.call([sys.executable, "-m", "pip", "install", "--quiet", "-c", constraints, project]))
