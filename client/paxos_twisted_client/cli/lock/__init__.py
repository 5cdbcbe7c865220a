"""`paxosclient etcd lock`, and the supervision of its job."""
