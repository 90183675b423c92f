package server

import (
	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
)

// A View is what the debug endpoint shows. Each part is made when it is asked for, from the moment on at which HTTP
// serves.
type View struct {
	Node          string
	Decisions     *Decisions
	Conditions    func() []Condition
	Status        func() Status
	Members       func() []Member
	Owners        func() []Owner
	Targets       func() []Target
	LostAddresses func() []kernel.LostAddress
	Config        func() *config.Config
}
