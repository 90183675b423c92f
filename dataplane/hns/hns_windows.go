package hns

import (
	"encoding/json"
	"fmt"
	"net/netip"

	"github.com/Microsoft/hnslib/hcn"
	"golang.org/x/sys/windows"

	"github.com/unstale/unstale/dataplane"
)

// thisHNS is that of this host.
var DefaultClient = NewClient(hostHNS{})

// A hostHNS asks the Host Networking Service by computenetwork.dll.
type hostHNS struct{}

// attached are the states of endpoints that a container has: Attached and AttachedSharing. What HNS tells of an
// endpoint has no state, so it is asked for by it.
var attached = []int{2, 3}

// unattached are the states of those that no container has: Created and Detached.
var unattached = []int{1, 4}

// mostLists is how often a list is tried that failed because an endpoint went while it was made: on a busy node some
// always do.
const mostLists = 5

// Endpoints lists what the library lists: each endpoint costs a question of its own.
func (hostHNS) Endpoints(id string) ([]Endpoint, error) {
	if id == "" {
		return inStates(attached)
	}
	return listEndpoints(map[string]any{"ID": id})
}

// Orphans lists them.
func (hostHNS) Orphans() ([]Endpoint, error) { return inStates(unattached) }

func inStates(states []int) (all []Endpoint, err error) {
	for _, state := range states {
		endpoints, err := listEndpoints(map[string]any{"State": state})
		if err != nil {
			return nil, err
		}
		all = append(all, endpoints...)
	}
	return all, nil
}

func listEndpoints(filter map[string]any) ([]Endpoint, error) {
	if err := hasHNS(); err != nil {
		return nil, err
	}
	text, err := json.Marshal(filter)
	if err != nil {
		return nil, err
	}
	query := hcn.HostComputeQuery{SchemaVersion: hcn.V2SchemaVersion(), Filter: string(text)}
	endpoints, err := hcn.ListEndpointsQuery(query)
	for tries := 1; tries < mostLists && isGone(err); tries++ {
		endpoints, err = hcn.ListEndpointsQuery(query)
	}
	if err != nil {
		return nil, explainHNS(err)
	}
	var plain []Endpoint
	for i := range endpoints {
		if e := &endpoints[i]; e.Flags&hcn.EndpointFlagsRemoteEndpoint == 0 { // those of other hosts stand there too
			plain = append(plain, plainEndpoint(e))
		}
	}
	return plain, nil
}

// isGone reports whether there is no such endpoint any more, in any of the ways in which that is said.
func isGone(err error) bool {
	return hcn.IsNotFoundError(err) || hcn.IsEndpointNotFoundError(err) || hcn.IsElementNotFoundError(err)
}

func plainEndpoint(e *hcn.HostComputeEndpoint) Endpoint {
	plain := Endpoint{ID: e.Id}
	for _, c := range e.IpConfigurations {
		if a, err := netip.ParseAddr(c.IpAddress); err == nil {
			plain.IPs = append(plain.IPs, a.Unmap().WithZone(""))
		}
	}
	for _, p := range e.Policies {
		plain.Policies = append(plain.Policies, Policy{string(p.Type), string(p.Settings)})
	}
	plain.Properties, _ = json.Marshal(e) // it was read from JSON
	return plain
}

// Replace replaces them.
func (hostHNS) Replace(id string, policies []Policy) error {
	return modifyEndpoint(id, hcn.RequestTypeUpdate, policies)
}

// Add adds them.
func (hostHNS) Add(id string, policies []Policy) error {
	return modifyEndpoint(id, hcn.RequestTypeAdd, policies)
}

// Delete deletes it.
func (hostHNS) Delete(id string) error {
	if err := (&hcn.HostComputeEndpoint{Id: id}).Delete(); err != nil && !isGone(err) {
		return explainHNS(err)
	}
	return nil
}

func modifyEndpoint(id string, how hcn.RequestType, policies []Policy) error {
	// Not the library's type for this, which leaves an empty list out: nothing would change.
	var list struct{ Policies []hcn.EndpointPolicy }
	list.Policies = make([]hcn.EndpointPolicy, len(policies))
	for i, p := range policies {
		list.Policies[i] = hcn.EndpointPolicy{Type: hcn.EndpointPolicyType(p.Type),
			Settings: json.RawMessage(p.Settings)}
	}
	settings, err := json.Marshal(list)
	if err != nil {
		return err
	}
	request := hcn.ModifyEndpointSettingRequest{ResourceType: hcn.EndpointResourceTypePolicy, RequestType: how,
		Settings: settings}
	return explainHNS(hcn.ModifyEndpointSettings(id, &request))
}

// hasHNS reports whether this Windows has what the library calls, which panics otherwise.
func hasHNS() error {
	if err := windows.NewLazySystemDLL("computenetwork.dll").NewProc("HcnEnumerateEndpoints").Find(); err != nil {
		return &dataplane.TableError{State: dataplane.StateNotInstalled,
			Message: fmt.Sprintf("this Windows has no Host Networking Service (%v); its feature Containers brings it", err)}
	}
	return nil
}

func explainHNS(err error) error {
	if hcn.CheckErrorWithCode(err, hcn.ErrorCode(windows.ERROR_ACCESS_DENIED)) {
		return &dataplane.TableError{State: dataplane.StateForbidden,
			Message: fmt.Sprintf("%v; the agent must be an administrator, in a container one of the host (a HostProcess "+
				"container)", err)}
	}
	return err
}
