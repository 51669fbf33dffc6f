"""Lets the unmodified Python package `blaxel` find this installation.

The package has no setting for its URLs. When BL_API_URL or BL_RUN_URL is set,
this file, which Python runs at its start, puts them where the package looks.
Written by `agentdrive env`; it changes nothing else.
"""

import importlib.abc
import importlib.machinery
import importlib.util
import os
import sys

_MODULE = "blaxel.core.common.settings"
_VARIABLES = {"base_url": "BL_API_URL", "run_url": "BL_RUN_URL"}


def _override(settings_class, attribute, variable):
    original = getattr(settings_class, attribute).fget

    def value(self):
        return os.environ.get(variable) or original(self)

    setattr(settings_class, attribute, property(value, doc=original.__doc__))


class _Loader(importlib.abc.Loader):
    def __init__(self, loader):
        self._loader = loader

    def create_module(self, spec):
        return self._loader.create_module(spec)

    def exec_module(self, module):
        self._loader.exec_module(module)
        for attribute, variable in _VARIABLES.items():
            _override(module.Settings, attribute, variable)
        # The object that the module made has asked for the URL already.
        module.settings.__init__()

    def __getattr__(self, name):
        return getattr(self._loader, name)


class _Finder(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name != _MODULE:
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, path, target)
        if spec is not None and spec.loader is not None:
            spec.loader = _Loader(spec.loader)
        return spec


def _run_next():
    """Run the sitecustomize that this one hides, if there is one."""
    here = os.path.dirname(os.path.abspath(__file__))
    # Only later entries, so that two copies of this file do not run each other.
    paths = list(dict.fromkeys(os.path.abspath(p or ".") for p in sys.path))
    others = paths[paths.index(here) + 1 :] if here in paths else paths
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", others)
    if spec is not None and spec.loader is not None:
        spec.loader.exec_module(importlib.util.module_from_spec(spec))


if any(os.environ.get(v) for v in _VARIABLES.values()):
    sys.meta_path.insert(0, _Finder())
_run_next()
