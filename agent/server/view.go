package server

import (
	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
)

// View provides the data of the status page, the debug API and /readyz. All fields are required. The functions must be
// safe for concurrent use, and must work while the agent is starting or stopping.
type View struct {
	Node        string
	Decisions   *DecisionLog
	Conditions  func() []Condition
	Health      func() (state v1alpha1.State, message string) // of all agents, from the SweepReport
	Status      func() Status
	Members     func() []Member
	Owners      func() []Owner
	Targets     func() []Target
	ReleasedIPs func() []ReleasedIP
	Config      func() *config.Config
}
