"""The demo: a bank that survives the death of its leader."""

from paxos_twisted_lab.experiment import Play


async def demo(play: Play, clients: int = 3, requests: int = 500, kill_at: int = 750) -> None:
    """Clients make their requests, and the leader dies in the middle of it. Afterwards it is proved from the outside
    that nothing was lost or done twice: without the dead node, and when it has come back."""
    load = await play.begin(clients=clients, requests=requests)
    await play.until(lambda: load.answered >= kill_at)
    death = await play.strike("kill leader")
    await play.until(lambda: load.is_done)
    await play.prove()
    await play.mend(death)
    await play.prove("After the node has come back")
