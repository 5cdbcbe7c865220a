"""The demo experiment: a bank that survives a leader crash."""

from paxos_twisted_lab.experiments.scripting import Experiment


async def demo(experiment: Experiment, clients: int = 3, requests: int = 500, kill_at: int = 750) -> None:
    """Kill the leader under load, and verify the cluster both before and after the node restarts."""
    load = await experiment.start(clients=clients, requests=requests)
    await experiment.wait_until(lambda: load.completed >= kill_at)
    crash = await experiment.inject("kill-leader")
    await experiment.wait_until(lambda: load.is_done)
    await experiment.verify()
    await experiment.heal(crash)
    await experiment.verify("After the node has restarted")
