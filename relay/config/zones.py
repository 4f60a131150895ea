"""The names of time zones as people write them, and the rules of each zone."""

import re
from functools import cache
from importlib.resources import files
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from relay.config.key_paths import same_word

_REGIONS: Final = {
    abbreviation: region
    for region, abbreviations in {
        "America/New_York": "EST EDT ET",
        "America/Chicago": "CST CDT CT",
        "America/Denver": "MST MDT MT",
        "America/Los_Angeles": "PST PDT PT",
        "Pacific/Honolulu": "HST",
        "Europe/London": "GMT BST Greenwich",
        "Europe/Berlin": "CEST",
        "Asia/Kolkata": "IST",
        "Asia/Tokyo": "JST",
        "Australia/Sydney": "AEST AEDT",
    }.items()
    for abbreviation in abbreviations.upper().split()
}
"""The region that an abbreviation usually means. A few of them are also the names of zones with a fixed offset."""


def zone_name(spelling: str) -> str:
    """Return the IANA name of a time zone that is written in any case. A `ValueError` describes the expected value."""
    if name := _find_zone_name(spelling):
        return name
    from difflib import get_close_matches

    cities = {zone.rpartition("/")[2].lower(): zone for zone in sorted(_names()) if re.fullmatch(r"\D+/\D+", zone)}
    close_matches = get_close_matches(spelling.rpartition("/")[2].lower(), cities, n=1, cutoff=0.8)
    example = _REGIONS.get(spelling.strip().upper()) or (cities[close_matches[0]] if close_matches else "Europe/Berlin")
    raise ValueError(f'the IANA name of a time zone, such as "{example}"')


def looks_like_zone(word: str) -> bool:
    """Return whether a word of a cron expression is meant as a time zone, even if it names none."""
    is_path = re.fullmatch(r"(?i)[a-z]+/[a-z].*|(utc|gmt)[+-].*", word)
    return bool(is_path or word.upper() in _REGIONS or (word[0].isalpha() and _find_zone_name(word)))


def misreading(name: str) -> str | None:
    """Return a warning if the zone `name` is commonly misunderstood; otherwise None."""
    if region := _REGIONS.get(name.upper()):
        return f'"{name}" is a fixed offset, without summer time: name a region, such as "{region}", or "UTC"'
    if offset := re.fullmatch(r"Etc/GMT([+-])([1-9]\d?)", name):
        side = "behind" if offset[1] == "+" else "ahead of"
        return f'"{name}" is {offset[2]} h {side} UTC, despite its sign, and has no summer time: name a region'
    return None


@cache
def zone(name: str) -> ZoneInfo:
    """Return a zone's rules from the package tzdata. Python would prefer the system's, which differ between hosts."""
    file = files("tzdata").joinpath("zoneinfo", *name.split("/"))
    if not file.is_file():
        return ZoneInfo(name)
    with file.open("rb") as rules:
        return ZoneInfo.from_file(rules, key=name)


def _find_zone_name(spelling: str) -> str | None:
    return spelling if spelling in _names() else same_word(spelling, _names())


@cache
def _names() -> frozenset[str]:
    # "localtime" is excluded, because it means a different zone on each host.
    return frozenset(available_timezones() - {"localtime"})
