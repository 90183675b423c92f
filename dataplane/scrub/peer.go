package scrub

import "time"

// peerWindow is how long after a release the entries in which the IP is the peer may be removed. They would admit the IP's
// next pod, but they belong to live pods and have no timestamps, so only time shows that they are not that pod's own: by
// default, Amazon's VPC CNI does not reassign an IP for 30 seconds (IP_COOLDOWN_PERIOD in aws/amazon-vpc-cni-k8s).
const peerWindow = 30 * time.Second
