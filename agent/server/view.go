package server

import (
	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
)

// View provides the data of the debug endpoint. Its functions are called concurrently, as soon as the servers run.
type View struct {
	Node        string
	Decisions   *DecisionLog
	Conditions  func() []Condition
	Status      func() Status
	Members     func() []Member
	Owners      func() []Owner
	Targets     func() []Target
	ReleasedIPs func() []kernel.ReleasedIP
	Config      func() *config.Config
}
