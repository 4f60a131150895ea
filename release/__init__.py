"""The tools that number a release and build its files. They are not part of the installed package."""
