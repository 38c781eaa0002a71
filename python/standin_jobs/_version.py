"""The version of the package, which equals that of its command."""

__version__ = "0.1.3"
