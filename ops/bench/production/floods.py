"""Good mail beside more junk than a relay can take."""
import time
from concurrent.futures import ThreadPoolExecutor, wait

from .network import CUSTOMERS, UP_PORT
from .relays import UNLISTED, Fleet, TunedPostfix

# The junk, in multiples of mxfleet's highest rate.
MULTIPLES = 0.5, 1, 2, 5, 10
# The same for a flood that hits an idle host.
SUDDEN = 10
# Messages per second of known senders, and of first-time senders.
KNOWN, FIRST_TIME = 5, 3
SECONDS = 20
# Mail is in time if it is delivered within these seconds, without a retry. postscreen lets a new
# client wait for 6.
IN_TIME = 10
# How often the queue is measured during a dictionary attack.
SAMPLE_SECONDS = 2
ATTACKER = "spam@attacker.example"


def measure(network, capacity):
    """Returns for each kind of flood and each relay a trial for each multiple of this rate."""
    customers = CUSTOMERS | {UNLISTED: ("198.19.2.244", UP_PORT)}
    relays = {"mxfleet": Fleet(network, "mxfleet's floods", 1, customers),
              "Postfix": TunedPostfix(network, "Postfix's floods", customers, has_postscreen=True)}
    figures = {"capacity": capacity, "connections": {}, "guesses": {}, "sudden": {}, "verified": {}}
    for name, relay in relays.items():
        def trial(junk=0, **options):
            return network.trial(relay, KNOWN, junk, 1, seconds=SECONDS, patience=IN_TIME,
                                 is_flood=True, **options)

        def attack(rate):
            with ThreadPoolExecutor() as threads:
                running, queued = threads.submit(trial, guesses=rate, first_time=FIRST_TIME), [0]
                while wait([running], SAMPLE_SECONDS).not_done:
                    queued.append(relay.queued_recipients())
            result = running.result() | {"queued_max": max(queued)}
            relay.delete_from(ATTACKER)
            network.verify(relay)
            return result
        # The relay gets to know the senders, and the mailboxes of the domain without a list.
        trial(guesses=0)
        figures["sudden"][name] = trial(SUDDEN * capacity)
        network.verify(relay)
        time.sleep(IN_TIME)  # the relay stops shedding load
        figures["connections"][name] = [trial(times * capacity, first_time=FIRST_TIME)
                                        for times in MULTIPLES]
        network.verify(relay)
        figures["guesses"][name] = [attack(times * capacity) for times in MULTIPLES]
        figures["verified"][relay.name] = network.verify(relay)
        relay.stop()
    return figures
