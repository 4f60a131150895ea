"""Installs packages of conda-forge on a machine without micromamba. Arguments: PREFIX SPEC..."""

import asyncio
import sys

import rattler


async def main(prefix, *specs):
    records = await rattler.solve(["conda-forge"], specs, virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, prefix, show_progress=False)


asyncio.run(main(*sys.argv[1:]))
