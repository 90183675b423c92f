// Package election assigns an owner to each shared resource, without a Lease and without messages.
//
// It uses two rounds of rendezvous hashing over the gossip members. The first selects the active set: the few agents
// that sweep targets. The second selects an active agent for each resource. Agents with different views
// may elect two owners for a while, which the preconditions on every write make harmless.
//
//	eligible = verified && healthy && old enough && sees at least half of the expected agents
//	expected = the Service's endpoints, or the configured peers
//	owner(r) = rank(top five of eligible, r)
//
// The age requirement is waived if no agent is old enough. While fewer than five are, the top five of any age also watch
// Nodes, so that no deletion is missed when the last old agent stops.
//
// After an even split, both halves stay eligible. An agent that is cut off gives up its members one at a time, so in a large cluster it
// takes minutes to find that it is in a minority. If it writes the SweepReport meanwhile, it marks healthy agents as missing.
//
// # The life of an agent
//
// The waits in this package depend on each other, so they are explained together here. The figures are for the default
// grace period of one minute.
//
//	start ──minAge 90s──> can be elected ──SettleTime 3s──> first check ──passes──> owns resources
//	                            ^                               │                        │ a check every 30s
//	                            │                               │ fails twice, or        │ fails twice, or
//	                            │                               v is in a minority       │ is in a minority
//	                            └──────a check passes────── ineligible <─────────────────┘
//	                                                        a check after each backoff
//
// After its start, an agent waits for minAge, which is one and a half grace periods. A new owner starts every grace period
// anew, so an agent that took its resources back right after each restart could keep anything from ever being removed.
//
// Once elected, it waits for SettleTime. Members join and leave in bursts, and an agent that is elected only for a moment
// should not list all Nodes. For the same reason, one that drops out keeps its Node watch for SettleTime. A standby does
// not wait, because a rolling update stops the next agent as soon as this one is ready.
//
// It then has to pass a check, so that an agent that cannot reach the API server, or most other agents, never starts to
// work. It repeats the check twice per grace period, between minCheckInterval (10s) and maxCheckInterval (1m), so that
// it hands its resources over before they have waited much longer than usual. A check reuses a roster that is younger than
// minCheckInterval.
//
// A failed check is repeated after retryInterval (2s). Only a second failure makes the agent ineligible, because a change
// of owner restarts the grace periods. A 429 never does, and being in a minority does so at once. A slow answer from the
// API server also brings the next check forward, but the agent's HealthCheck fails only after five minutes without a quick one.
// An agent that is only slow goes on watching Nodes if it is in the top five of all members.
//
// An ineligible agent doubles the time between its checks, from retryInterval up to slowInterval (30s, or one second per
// agent if that is more), so that all agents together send about one check per second to an API server that is in trouble.
// Each agent shortens these times by up to half, so that the agents do not retry together. The backoff is forgotten only
// after three times maxCheckInterval without a failure, which dampens a flapping connection. An eligible agent that is
// neither elected nor a standby runs no checks, and reloads an outdated roster once per slowInterval.
//
// Two more waits delay only what an elected agent reports. It calls another agent unreachable after unreachableAfter (2m),
// because a failed node stays in the roster for a while. If it has never met another agent, it does so at once. And the
// first agent of an installation waits for startupSpread (30s) before it concludes that it is the only one, or for
// unreachableAfter if other pods are starting.
//
// The election compares no clocks. A member is as old as its own start time says, or as long as the agent has known it, whichever is more.
package election
