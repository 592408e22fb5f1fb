from __future__ import annotations

import time

import pytest

from guarantees import program
from guarantees.hosts import each, together, until
from guarantees.promises import holds, promise

pytestmark = pytest.mark.slow


@promise("reminders", "no-missed-run", "failures")
@pytest.mark.machines(3)
async def test_a_job_of_every_second_misses_no_run_through_a_kill_and_a_rolling_restart(site):
    contacts = [site.name(machine) for machine in range(3)]
    hosts = await site.cluster(3, program.tick_each_second, contact_nodes=contacts)

    def ticks():
        return {second: host for host in site.started for second in host.firsts("tick")}

    async def goes_on():
        now = time.time()
        await until(lambda: max(ticks(), default=0) > now, 90)

    async def start_again(machine):
        hosts[machine] = await site.start(machine, program.tick_each_second, contact_nodes=contacts)
        await together(hosts)

    await goes_on()
    busy = ticks()[max(ticks())]
    await busy.kill()
    await goes_on()
    await start_again(busy.machine)
    for machine in range(3):
        await hosts[machine].stop()
        await start_again(machine)
    await goes_on()
    missed = set(range(min(ticks()), max(ticks()))) - set(ticks())
    holds(not missed, f"{len(missed)} runs were missed")
    assert any("the database is away" in line[2] for host in site.started for line in host.heard["log"])


@promise("reminders", "finished-work", "no-stealing")
async def test_each_service_gets_its_own_reminders_also_after_it_died_during_the_work(site):
    mail, billing = hosts = await site.cluster(2)
    await each(hosts, program.hear_reminders)
    await mail.do(program.handle_reminders, "mail")
    await billing.do(program.handle_reminders, "bill", stuck=True)
    mails, bills = ([(kind, number) for number in range(10)] for kind in ("mail", "bill"))
    await mail.do(program.remind_all, [*mails, *bills], 2)
    await until(lambda: len(mail.firsts("working")) >= 10 and len(billing.firsts("working")) >= 10)
    await billing.kill()
    again = await site.start(1)
    await again.do(program.handle_reminders, "bill")
    await until(lambda: len(again.firsts("working")) >= 10, 70)
    assert [sorted(host.firsts("working")) for host in (mail, billing, again)] == [mails, bills, bills]
    assert not mail.firsts("reminder") and not billing.firsts("reminder")
