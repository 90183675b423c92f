// Package noderecovery taints and deletes Nodes whose machines have failed permanently.
//
// A Recovery lists all Nodes periodically and when one fails, and gathers Evidence from Leases, gossip, volumes
// and infrastructure objects. Decide maps the evidence to an action. Before each write, the Recovery reads the Node again
// and repeats the decision. Time counts toward a threshold only while this process observes the Node without
// interruption.
//
// While many Nodes wait, they take turns. Between its turns, a Node is announced according to its last check, but nothing is written
// before a new one. Volumes are checked only once a deletion is due, so a volume can still prevent a deletion that was announced.
package noderecovery
