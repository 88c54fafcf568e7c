"""Asks the fleet what it has stored, and checks that against the mail that was sent."""
import subprocess

from ..programs import TIMEOUT_S, Failure, eventually
from .history import DOMAINS

# The command that lists each place of a message.
LISTS = {"queued": ["queue", "list"], "kept": ["queue", "list", "--failed"],
         "quarantined": ["queue", "list", "--quarantined"]}


def collect_facts(workspace, fleet, history):
    """The content of facts.json. Also writes the texts of the messages."""
    host = fleet.nodes[0]
    messages = [message for place in LISTS for message in stored(workspace, host, history, place)]
    queued = sum(message["place"] == "queued" for message in messages)
    eventually("a copy of each message", lambda: sum(copies(fleet).values()) == queued)
    eventually("the statistics", lambda: has_statistics(host, history, queued))
    fleet.await_trace_logs()
    answers = [{"command": command, "answer": host.ask(*command)}
               for command in commands(fleet, history, messages)]
    return {"hosts": {one.name: one.cluster for one in fleet.nodes},
            "server": history.server.route, "picky_server": history.picky.route,
            "messages": messages, "copies": copies(fleet), "bounces": history.bounces,
            "answers": answers}


def copies(fleet):
    return {host.name: host.metric("message_copies") for host in fleet.nodes}


def stored(workspace, host, history, place):
    """The messages in one place, which must be exactly those that belong there."""
    expected = {mail.to: mail for mail in history.mail if mail.place == place}

    def listed():
        rows = host.ask(*LISTS[place])
        return sorted(map(first_recipient, rows)) == sorted(expected) and rows
    for row in eventually(f"the {place} mail", listed):
        mail = expected[first_recipient(row)]
        save_text(workspace, host, row["id"], mail)
        yield {"id": row["id"], "place": place, "host": row["host"], "is_held": row["held"],
               "accepted_by": mail.accepted_by, "from": row["mail_from"], "to": mail.to}


def first_recipient(row):
    return row["recipients"][0]["address"]


def save_text(workspace, host, queue_id, mail):
    """Write a message with the fields that the fleet has added."""
    # `host.run` would convert the line ends.
    command = [host.program, "--admin", host.socket, "queue", "show", queue_id, "--text"]
    shown = subprocess.run(command, capture_output=True, timeout=TIMEOUT_S, check=True).stdout
    if not shown.endswith(mail.text):
        raise Failure(f"the message to {mail.to} has changed")
    (workspace.folder / "mail").mkdir(exist_ok=True)
    (workspace.folder / "mail" / f"{queue_id}.eml").write_bytes(shown)


def has_statistics(host, history, queued):
    """Whether the counts of each day are those of its mail, and the queue has been measured."""
    stats = host.ask("stats", "--period", "month")
    rows = {row["start"][:10]: row for row in stats["rows"]}
    for day in history.days:
        statuses = [mail.status for mail in history.mail if mail.day == day]
        rejected, row = statuses.count("rejected"), rows[day]
        accepted = len(statuses) - rejected
        expected = [accepted, statuses.count("delivered"), statuses.count("failed"), rejected]
        found = [row["accepted"], row["delivered"], row["failed"], sum(row["rejected"].values())]
        if found != expected:
            raise Failure(f"{day} has the counts {found}, not {expected}")
    # The peak may also include a message that was being delivered.
    return stats["queued"] == queued <= rows[history.days[-1]]["queued"]


def commands(fleet, history, messages):
    """The commands whose answers a later program must repeat."""
    yield from LISTS.values()
    for day in history.days:
        since, until = f"{day}T00:00:00Z", f"{day}T23:59:59Z"
        yield ["trace", "--since", since, "--until", until, "--limit", "1000"]
    yield from (["trace", message["id"]] for message in messages)
    yield from (["stats", "--period", period] for period in ("day", "hour"))
    scopes = [[], ["--customer", "acme"], ["--customer", "bravo"]]
    scopes += [["--domain", domain] for domain in DOMAINS]
    scopes += [["--host", host.name] for host in fleet.nodes]
    yield from (["stats", "--period", "month", *scope] for scope in scopes)
    rejected = [mail.to for mail in history.mail if mail.status == "failed"]
    rejected.append(history.bounces["processed"]["address"])
    yield from (["blacklist", "show", address] for address in rejected)
