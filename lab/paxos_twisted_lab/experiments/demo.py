"""The demo experiment: a bank that survives a leader crash."""

from paxos_twisted_lab.experiment import Play


async def demo(play: Play, clients: int = 3, requests: int = 500, kill_at: int = 750) -> None:
    """Kill the leader under load, and verify the cluster both before and after the node restarts."""
    load = await play.begin(clients=clients, requests=requests)
    await play.until(lambda: load.answered >= kill_at)
    death = await play.strike("kill leader")
    await play.until(lambda: load.is_done)
    await play.prove()
    await play.mend(death)
    await play.prove("After the node has come back")
