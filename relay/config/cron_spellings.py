"""Translates other products' spellings of a timetable into a cron expression.

Only the translation is stored, so the relays of every release can read it. A spelling that has two meanings, or that
cron cannot express, raises a `ValueError` that shows the supported syntax. Sources: "Using cron and rate expressions"
of Amazon EventBridge, Quartz's "CronTrigger Tutorial", Spring's `CronExpression`, the package robfig/cron, and
systemd.time(7).
"""

import re
from datetime import UTC, datetime
from typing import Final

from relay.config.zones import looks_like_zone

DAYS: Final = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")

_PERIODS: Final = {
    "minutely": "* * * * *",
    "hourly": "0 * * * *",
    "daily": "0 0 * * *",
    "midnight": "0 0 * * *",
    "monthly": "0 0 1 * *",
    "quarterly": "0 0 1 1,4,7,10 *",
    "semiannually": "0 0 1 1,7 *",
    "yearly": "0 0 1 1 *",
    "annually": "0 0 1 1 *",
}
_UNITS: Final = {
    name: seconds
    for seconds, names in {
        1: "s sec secs second seconds",
        60: "m min mins minute minutes",
        3600: "h hr hrs hour hours",
        86400: "d day days",
        604800: "w week weeks",
    }.items()
    for name in names.split()
}
_DAY: Final = "(?:sun|mon|tue|wed|thu|fri|sat)"
_AMOUNT: Final = rf"(\d{{1,9}}) ?({'|'.join(_UNITS)})(?![a-z]) ?"
_INTERVAL: Final = re.compile(rf"(?:@?every |rate ?\( ?)((?:{_AMOUNT})+|second|minute|hour|day) ?\)?")
_WORDS: Final = re.compile(
    rf"(?:every |on )?(?P<days>day|daily|weekdays?|weekends?|{_DAY}s?(?:(?:,| and |-| to ){_DAY}s?)*)"
    r"(?: (?:at )?(?P<time>noon|midnight|(?P<hour>\d\d?)(?::(?P<minute>\d\d))? ?(?P<half>[ap]m)?))?"
)
_TIME_FIRST: Final = re.compile(r"(at .+?) ((?:every|on) .+|daily)")
_PAST_THE_HOUR: Final = re.compile(r"(?:every (?:(\d\d?) )?hours?|hourly) at minute (\d\d?)")
_CALENDAR: Final = re.compile(
    rf"(?:(?P<days>{_DAY}(?:(?:,|\.\.|-){_DAY})*),? ?)?"
    r"(?:(?:(?P<year>[\d*.,/]+)-)?(?P<month>[\d*.,/]+)(?P<day>[-~][\d*.,/]+)(?: |\Z))?"
    r"(?:(?P<hour>[\d*.,/]+):(?P<minute>[\d*.,/]+)(?::(?P<second>[\d*.,/]+))?)?"
)


def split_zone(cron: str) -> tuple[str, str | None]:
    """Return an expression without its time zone, and that zone: from `CRON_TZ=`, `TZ=` or the last word."""
    if prefix := re.fullmatch(r"""(?is)\s*(?:CRON_)?TZ=["']?([^\s"']+)["']?\s+(.*)""", cron):
        return prefix[2], prefix[1]
    *rest, last_word = cron.split() or [""]
    return (" ".join(rest), last_word) if rest and looks_like_zone(last_word) else (cron, None)


def translated(text: str) -> str:
    """Return `text` as a cron expression, or unchanged if it is in no other product's spelling.

    `text` is in lower case, with single spaces, and with three letters for the names of days and months.
    """
    event = re.sub(r"^oncalendar ?= ?", "", text)
    if event in _PERIODS:
        return _PERIODS[event]
    if text in ("weekly", "every week"):
        raise ValueError('the day of the week: "0 0 * * SUN" as in cron, or "0 0 * * MON" as in systemd')
    if event == "weekly":
        return "0 0 * * MON"
    if interval := _INTERVAL.fullmatch(text):
        amounts = re.findall(_AMOUNT, interval[1]) or [("1", interval[1])]
        return _from_interval(sum(int(number) * _UNITS[unit] for number, unit in amounts))
    if hours := _PAST_THE_HOUR.fullmatch(text):
        _, *other_fields = _from_interval(int(hours[1] or 1) * _UNITS["hour"]).split()
        return " ".join([str(int(hours[2])), *other_fields])
    if words := _WORDS.fullmatch(_TIME_FIRST.sub(r"\2 \1", text)):
        return _from_words(words)
    calendar = _CALENDAR.fullmatch(event) if event else None
    if calendar:
        return _from_systemd(calendar)
    if aws := re.fullmatch(r"cron ?\((.*)\)", text):
        fields = aws[1].split()
        if len(fields) != 6:
            raise ValueError('six fields in cron(…), with the year last, or five without cron(…), as in "0 12 * * *"')
        return _from_quartz("0", *fields)
    fields = text.split()
    # EventBridge has "?" in field 3 or 5. In the relay's six-field form, those are the hour and the month, which cannot
    # be "?".
    if len(fields) == 6 and "?" in (fields[2], fields[4]):
        return _from_quartz("0", *fields)
    if len(fields) == 7 and "?" in (fields[3], fields[5]):
        return _from_quartz(*fields)
    if len(fields) == 6 and fields[3] == "?" and re.search(r"(?<![#\d])\d", fields[5]):
        quartz = _from_quartz(*fields, "*")
        raise ValueError(
            f'the day of the week by name, as Quartz and Spring number it differently: Quartz means "{quartz}"'
        )
    return text


def _join_fields(second: str, *fields: str) -> str:
    return " ".join(fields if not second.strip("0") else (second, *fields)).upper()


def _from_interval(seconds: int) -> str:
    """Return the expression of an interval. Its ticks are aligned to the clock."""
    for unit, units_in_next, form in ((1, 60, "{} * * * * *"), (60, 60, "{} * * * *"), (3600, 24, "0 {} * * *")):
        step, rest = divmod(seconds, unit)
        if not rest and 0 < step < units_in_next and units_in_next % step == 0:
            return form.format("*" if step == 1 else f"*/{step}")
    if seconds in (_UNITS["day"], _UNITS["week"]):
        return "0 0 * * *" if seconds == _UNITS["day"] else "0 0 * * 0"
    raise ValueError(
        'an interval that divides a minute, an hour or a day, such as "*/15 * * * *", '
        'or the times themselves, such as "0 0,5,10,15,20 * * *"'
    )


def _from_words(words: re.Match[str]) -> str:
    hour = 12 if words["time"] == "noon" else int(words["hour"] or 0)
    minute = int(words["minute"] or 0)
    is_out_of_range = words["half"] and not 1 <= hour <= 12
    is_bare_hour = words["hour"] and not (words["half"] or words["minute"])
    if is_out_of_range or is_bare_hour:
        raise ValueError('a time such as "5pm" or "17:00", or a cron expression such as "0 17 * * *"')
    if words["half"]:
        hour = hour % 12 + (12 if words["half"] == "pm" else 0)
    groups = {"day": "*", "daily": "*", "weekday": "mon-fri", "weekend": "sat,sun"}
    day_list = re.sub(f"({_DAY})s", r"\1", words["days"]).replace(" and ", ",").replace(" to ", "-")
    return _join_fields("0", str(minute), str(hour), "*", "*", groups.get(words["days"].removesuffix("s"), day_list))


def _from_systemd(event: re.Match[str]) -> str:
    def field(name: str, default: str) -> str:
        return re.sub(r"\b0+(?=\d)", "", (event[name] or default).replace("..", "-"))

    _check_year(field("year", "*"))
    days = field("days", "*")
    day = field("day", "-*")
    is_last_occurrence = days != "*" and day == "~7/1"
    if day.startswith("~") and day != "~1" and not is_last_occurrence:
        raise ValueError('a day that is counted from the start of the month, or L for its last day, as in "0 0 L * *"')
    day = "l" if day == "~1" else day.removeprefix("-")
    if days != "*" and day != "*":
        # systemd requires both day fields to match, whereas cron requires either. Cron can express the combination only
        # in forms such as "the first Monday".
        weeks = {"1-7": "#1", "8-14": "#2", "15-21": "#3", "22-28": "#4", "~7/1": "l"}
        if day not in weeks or days.upper() not in DAYS:
            raise ValueError('either days of the week or days of the month, or a form such as "0 9 * * MON#1"')
        weekday = DAYS.index(days.upper()) if is_last_occurrence else days
        days = f"{weekday}{weeks[day]}"
        day = "*"
    return _join_fields(field("second", "0"), field("minute", "0"), field("hour", "0"), day, field("month", "*"), days)


def _from_quartz(*fields: str) -> str:
    """Translate the seven fields of Quartz. EventBridge has the same, without the second."""
    second, minute, hour, day, month, days, year = fields
    _check_year(year)
    day, days = ("*" if field == "?" else field for field in (day, days))
    if "*" not in (day, days):
        raise ValueError('? for the day of the month or for the day of the week, or our form, such as "0 12 * * MON"')
    hour = re.sub(r"(?<![^,])(\d+)-(\d+)(?![^,])", _split_hour_range, hour)
    if days != "*":
        days = ",".join(map(_translate_weekdays, days.split(",")))
    return _join_fields(second, minute, hour, day, month, days)


def _split_hour_range(hours: re.Match[str]) -> str:
    """Split a range that passes midnight."""
    return f"{hours[1]}-23,0-{hours[2]}" if int(hours[1]) > int(hours[2]) else hours[0]


def _translate_weekdays(term: str) -> str:
    """Translate one term of Quartz's weekday field, in which Sunday is 1."""

    def index(day: str) -> int:
        return int(day) - 1 if day.isdigit() else DAYS.index(day.upper())

    day = f"({_DAY}|[1-7])"
    if term == "l":
        return "SAT"
    if match := re.fullmatch(rf"{day}(l|#\d)", term):
        return f"{index(match[1])}L" if match[2] == "l" else DAYS[index(match[1])] + match[2]
    if not (span := re.fullmatch(rf"{day}(?:-{day})?(?:/([1-7]))?", term.replace("*", "1-7"))):
        raise ValueError('a day of the week from 1 (Sunday) to 7, or by name, as in "0 12 * * MON-FRI"')
    first = index(span[1])
    if span[2]:
        last = index(span[2])
    elif span[3]:
        last = 6  # A step without an end runs until Saturday.
    else:
        last = first
    if first < last and not span[3]:
        return f"{DAYS[first]}-{DAYS[last]}"
    day_count = (last - first) % 7 + 1  # The range may wrap around the end of the week.
    day_numbers = range(first, first + day_count, int(span[3] or 1))
    return ",".join(DAYS[day_number % 7] for day_number in day_numbers)


def _check_year(year: str) -> None:
    """Accept only a field that means every year. 2099 is the last year that Quartz has."""
    if year in ("*", "?", "*/1"):
        return
    span = re.fullmatch(r"(\d{4})(?:-(\d{4})|/1)", year)
    if span is None or int(span[1]) > datetime.now(UTC).year or int(span[2] or 2099) < 2099:
        raise ValueError('* for the year, as a schedule such as "0 12 1 JAN *" repeats; for one date, use run_at')
