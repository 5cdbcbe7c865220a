"""The experiment backend for hosts deployed with `ansible/deploy.yml`.

A scenario reaches a host along this route::

    ansible/failover_test.yml   starts `agent` on each node's host, and runs `__main__` on the controller
    __main__                    runs a scenario from `paxos_twisted_lab.experiments.crash_tests`
    backend                     turns each of the scenario's faults into a request for an agent
    channel                     carries the request over SSH
    agent                       injects the fault on its host
"""
