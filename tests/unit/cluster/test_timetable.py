"""The times of schedules, also when daylight saving time begins and ends."""

import sys
import zoneinfo
from datetime import datetime

import pytest

from barrel_p2p import ConfigError
from barrel_p2p.cluster.reminders.timetable import timetable


def ms(text):
    return round(datetime.fromisoformat(text).timestamp() * 1000)


def runs(cron, start, count, zone="Europe/Berlin"):
    times, at, found = timetable(cron, None, zone, 0), ms(start), []
    for _ in range(count):
        at = times.after(at)
        found.append(f"{times.local(at):%d %H:%M%z}"[:-2])
    return found


def test_a_time_that_spring_leaves_out_runs_after_the_gap():
    assert runs("30 2 * * *", "2027-03-27T00:00+01", 3) == ["27 02:30+01", "28 03:00+02", "29 02:30+02"]
    assert runs("0,30 2 * * *", "2027-03-28T00:00+01", 2) == ["28 03:00+02", "29 02:00+02"]
    assert runs("30 * * * *", "2027-03-28T01:00+01", 2) == ["28 01:30+01", "28 03:30+02"]


def test_a_time_that_autumn_repeats_runs_once():
    assert runs("30 2 * * *", "2027-10-30T00:00+02", 3) == ["30 02:30+02", "31 02:30+02", "01 02:30+01"]
    assert runs("30 2 * * *", "2027-10-31T02:10+01", 1) == ["01 02:30+01"]
    assert runs("30 * * * *", "2027-10-31T02:00+02", 3) == ["31 02:30+02", "31 02:30+01", "31 03:30+01"]


@pytest.mark.parametrize(
    ("cron", "seconds", "done", "now", "expected"),
    [
        (None, 60, "01T10:00", "01T10:00", "01T10:01"),
        (None, 60, "01T10:00", "01T11:01", "01T10:01"),
        (None, 60, "01T10:00", "20T12:30", "20T11:30"),
        ("0 3 * * *", None, "01T03:00", "03T02:59", "02T03:00"),
        ("0 3 * * *", None, "01T03:00", "09T03:30", "09T03:00"),
        ("* 9-17 * * *", None, "01T09:00", "09T06:00", "08T17:59"),
    ],
)
def test_a_run_is_skipped_if_it_is_over_an_hour_late_and_a_later_one_is_due(cron, seconds, done, now, expected):
    done, now, expected = (ms(f"2027-01-{time}Z") for time in (done, now, expected))
    assert timetable(cron, seconds, None, now).next_run(done, now) == expected


@pytest.mark.parametrize(
    ("cron", "seconds", "timezone", "text"),
    [
        (None, None, None, "either"),
        ("* * * * *", 1, None, "either"),
        (None, 0, None, "seconds must"),
        (None, float("nan"), None, "seconds must"),
        (None, "5", None, "seconds must"),
        (None, 5, "UTC", "no effect"),
        ("* * * * * *", None, None, "five fields"),
        ("@reboot", None, None, "one of @hourly"),
        ("0 0 * * FRI-MON", None, None, "Bad day-of-week"),
        ("61 * * * *", None, None, "Bad minute"),
        ("0 0 30 2 *", None, None, "Bad day"),
        ("0 0 */20 * 1L", None, None, "no date"),
        ("0 3 * * *", None, "Berlin", "timezone must"),
        ("0 3 * * *", None, 2, "timezone must"),
    ],
)
def test_mistakes_are_explained(cron, seconds, timezone, text):
    with pytest.raises(ConfigError, match=text):
        timetable(cron, seconds, timezone, ms("2027-01-01T00:00Z"))


def test_only_cron_needs_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "cronsim", None)
    assert timetable(None, 1.5, None, 0).after(1500) == 3000
    with pytest.raises(ConfigError, match="pip install cronsim"):
        timetable("0 3 * * *", None, None, 0)


@pytest.mark.parametrize(
    ("cron", "expected"),
    [
        ("@hourly", ["01-01 13", "01-01 14"]),
        ("@daily", ["01-02 00", "01-03 00"]),
        (" @MIDNIGHT ", ["01-02 00", "01-03 00"]),
        ("@weekly", ["01-03 00", "01-10 00"]),
        ("@monthly", ["02-01 00", "03-01 00"]),
        ("@yearly", ["01-01 00", "01-01 00"]),
        ("0 9 * * SAT-SUN", ["01-02 09", "01-03 09", "01-09 09"]),
        ("0 9 * * tue,6-0", ["01-02 09", "01-03 09", "01-05 09"]),
        ("0 9 * * fri-sun/2", ["01-03 09", "01-08 09", "01-10 09"]),
        ("0 9 * * SUN-SUN", ["01-03 09", "01-10 09"]),
        ("0 9 5 * MON", ["01-04 09", "01-05 09", "01-11 09"]),
        ("0 9 */2 * MON", ["01-11 09", "01-25 09"]),
    ],
)
def test_expressions_of_a_crontab(cron, expected):
    times, at = timetable(cron, None, "utc", 0), ms("2027-01-01T12:00Z")  # a Friday
    assert [f"{times.local(at := times.after(at)):%m-%d %H}" for _ in expected] == expected


def test_a_step_beyond_its_field_raises():
    assert timetable("*/60 * * * *", None, None, 0).after(0) == 3_600_000
    assert timetable("0 */24 * * *", None, None, 0).after(0) == 86_400_000
    for cron in "*/90 * * * *", "0 0,*/36 * * *", "0 0 */45 * *":
        with pytest.raises(ConfigError, match="seconds="):
            timetable(cron, None, None, 0)


@pytest.mark.parametrize("cron", ["0 9 * * *", "30 2 * * *", "30 * * * *"])
@pytest.mark.parametrize("start", ["2027-03-28T00:00+01", "2027-03-27T12:00+01", "2027-10-31T00:00+02"])
def test_a_zone_of_pytz_has_the_same_runs_as_its_name(cron, start):
    pytz = pytest.importorskip("pytz")
    zone = pytz.timezone("Europe/Berlin")
    assert runs(cron, start, 4, zone) == runs(cron, start, 4)
    assert runs(cron, start, 4, pytz.utc) == runs(cron, start, 4, None)
    assert timetable(cron, None, zone, 0).local(0).tzinfo.zone == "Europe/Berlin"


def test_a_missing_time_zone_database_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "tzdata", None)
    monkeypatch.setitem(sys.modules, "tzdata.zoneinfo.Pacific", None)
    path = zoneinfo.TZPATH
    zoneinfo.reset_tzpath([])
    try:
        with pytest.raises(ConfigError, match="pip install cronsim tzdata"):
            timetable("0 3 * * *", None, "Pacific/Palau", 0)
        assert str(timetable("0 3 * * *", None, "utc", 0)) == "0 3 * * * (UTC)"
    finally:
        zoneinfo.reset_tzpath(path)
