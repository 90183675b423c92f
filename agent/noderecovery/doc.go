// Package noderecovery taints and deletes Nodes whose machines have failed permanently.
//
// A Recovery lists all Nodes periodically and when one fails, and gathers Evidence from Leases, gossip, volumes
// and infrastructure objects. Decide maps the evidence to an action. Before each write, the Recovery reads the Node again
// and repeats the decision. Time counts toward a threshold only while this process observes the Node without
// interruption.
package noderecovery
