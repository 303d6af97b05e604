"""The soak: a cluster under steady load, whose members are killed and restarted by ``cluster.sh``."""
