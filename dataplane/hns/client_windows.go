package hns

import (
	"encoding/json"
	"net/netip"

	"github.com/Microsoft/hnslib/hcn"
	"golang.org/x/sys/windows"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

// DefaultClient is the client for the local HNS.
var DefaultClient = NewClient(hostHNS{})

// TombstoneClient is a second client for the local HNS, which removes and restores set members. A restore therefore does not
// fail while a sweep reads through DefaultClient.
var TombstoneClient = NewClient(hostHNS{})

// hostHNS implements Service using computenetwork.dll.
type hostHNS struct{}

// HNS endpoint states. Query results omit the state, so endpoints are listed with a state filter.
const (
	stateAttached        = 2
	stateAttachedSharing = 3
)

// maxListAttempts limits the attempts at a list that fails because an endpoint was deleted concurrently, which is
// common on busy nodes.
const maxListAttempts = 5

// Endpoints implements Service. It returns the endpoint with the given ID, or all attached endpoints if id is empty. The hcn
// package issues one query per endpoint.
func (hostHNS) Endpoints(id string) (all []Endpoint, err error) {
	if id != "" {
		return listEndpoints(map[string]any{"ID": id})
	}
	for _, state := range []int{stateAttached, stateAttachedSharing} {
		endpoints, err := listEndpoints(map[string]any{"State": state})
		if err != nil {
			return nil, err
		}
		all = append(all, endpoints...)
	}
	return all, nil
}

// checkInstalled must precede a query, because hcn would panic if the API is missing.
func checkInstalled() error {
	if err := windows.NewLazySystemDLL("computenetwork.dll").NewProc("HcnEnumerateEndpoints").Find(); err != nil {
		return dataplane.Errorf(v1alpha1.NotInstalled,
			"the Host Networking Service is not installed (%v); enable the Windows Containers feature", err)
	}
	return nil
}

// listEndpoints returns the local endpoints whose properties match filter.
func listEndpoints(filter map[string]any) ([]Endpoint, error) {
	if err := checkInstalled(); err != nil {
		return nil, err
	}
	filterJSON, err := json.Marshal(filter)
	if err != nil {
		return nil, err
	}

	query := hcn.HostComputeQuery{SchemaVersion: hcn.V2SchemaVersion(), Filter: string(filterJSON)}
	endpoints, err := hcn.ListEndpointsQuery(query)
	for attempt := 1; attempt < maxListAttempts && isNotFound(err); attempt++ {
		endpoints, err = hcn.ListEndpointsQuery(query)
	}
	if err != nil {
		return nil, classifyError(err)
	}

	var local []Endpoint
	for i := range endpoints {
		if endpoints[i].Flags&hcn.EndpointFlagsRemoteEndpoint == 0 {
			local = append(local, convertEndpoint(&endpoints[i]))
		}
	}
	return local, nil
}

func isNotFound(err error) bool {
	return hcn.IsNotFoundError(err) || hcn.IsEndpointNotFoundError(err) || hcn.IsElementNotFoundError(err)
}

func convertEndpoint(e *hcn.HostComputeEndpoint) Endpoint {
	result := Endpoint{ID: e.Id}
	for _, c := range e.IpConfigurations {
		if ip, err := netip.ParseAddr(c.IpAddress); err == nil {
			result.IPs = append(result.IPs, ip.Unmap().WithZone(""))
		}
	}
	for _, p := range e.Policies {
		result.Policies = append(result.Policies, Policy{Type: string(p.Type), Settings: string(p.Settings)})
	}
	return result
}

// Replace implements Service.
func (hostHNS) Replace(id string, policies []Policy) error {
	return modifyEndpoint(id, hcn.RequestTypeUpdate, policies)
}

// Add implements Service.
func (hostHNS) Add(id string, policies []Policy) error {
	return modifyEndpoint(id, hcn.RequestTypeAdd, policies)
}

func modifyEndpoint(id string, requestType hcn.RequestType, policies []Policy) error {
	// hcn.PolicyEndpointRequest omits an empty list, which would make removing the last policy a no-op.
	var list struct{ Policies []hcn.EndpointPolicy }
	list.Policies = make([]hcn.EndpointPolicy, len(policies))
	for i, p := range policies {
		list.Policies[i] = hcn.EndpointPolicy{Type: hcn.EndpointPolicyType(p.Type), Settings: json.RawMessage(p.Settings)}
	}
	settings, err := json.Marshal(list)
	if err != nil {
		return err
	}

	request := hcn.ModifyEndpointSettingRequest{
		ResourceType: hcn.EndpointResourceTypePolicy,
		RequestType:  requestType,
		Settings:     settings,
	}
	return classifyError(hcn.ModifyEndpointSettings(id, &request))
}

// Network implements Service.
func (hostHNS) Network(name string) (Network, error) {
	if err := checkInstalled(); err != nil {
		return Network{}, err
	}
	network, err := hcn.GetNetworkByName(name)
	if hcn.IsNotFoundError(err) {
		return Network{}, nil
	}
	if err != nil {
		return Network{}, classifyError(err)
	}
	result := Network{ID: network.Id}
	for _, p := range network.Policies {
		result.Policies = append(result.Policies, Policy{Type: string(p.Type), Settings: string(p.Settings)})
	}
	return result, nil
}

// UpdateNetwork implements Service.
func (hostHNS) UpdateNetwork(id string, policy Policy) error {
	settings, err := json.Marshal(hcn.PolicyNetworkRequest{
		Policies: []hcn.NetworkPolicy{{Type: hcn.NetworkPolicyType(policy.Type), Settings: json.RawMessage(policy.Settings)}},
	})
	if err != nil {
		return err
	}
	network := hcn.HostComputeNetwork{Id: id}
	return classifyError(network.ModifyNetworkSettings(&hcn.ModifyNetworkSettingRequest{
		ResourceType: hcn.NetworkResourceTypePolicy,
		RequestType:  hcn.RequestTypeUpdate,
		Settings:     settings,
	}))
}

func classifyError(err error) error {
	if hcn.CheckErrorWithCode(err, hcn.ErrorCode(windows.ERROR_ACCESS_DENIED)) {
		return dataplane.Errorf(v1alpha1.Forbidden, "%v; run the agent as an administrator or in a HostProcess container", err)
	}
	return err
}
