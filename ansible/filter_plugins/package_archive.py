"""A Jinja filter that packs this checkout's code, so that a task can run it on a host that has another release."""

import base64
import io
import zipfile
from pathlib import Path
from typing import Any


def package_archive(directory: str) -> str:
    """Return a ZIP file of the modules in a package's directory, encoded in Base64."""
    package = Path(directory)
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1, strict_timestamps=False) as archive:
        for path in sorted(package.rglob("*.py")):
            archive.write(path, path.relative_to(package.parent))
    return base64.b64encode(buffer.getvalue()).decode()


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {"package_archive": package_archive}
