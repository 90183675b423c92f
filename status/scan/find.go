package scan

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/unstale/unstale/status/kubeapi"
)

const (
	// page is how many objects are read at once. They are read whole, and some have a megabyte.
	page = 200
	// maxBytes is how much is read of one resource. Reports of scanners can have gigabytes, and a part of them shows as
	// well whether they name nodes.
	maxBytes = 64 << 20
)

// ReadNodes lists the cluster's Nodes.
func ReadNodes(ctx context.Context, client *kubeapi.Client) (Nodes, error) {
	type node struct {
		Metadata struct {
			Name              string    `json:"name"`
			CreationTimestamp time.Time `json:"creationTimestamp"`
		} `json:"metadata"`
	}
	list, err := kubeapi.List(ctx, client, kubeapi.Listing{Resource: kubeapi.Nodes, Page: kubeapi.NamesPage},
		func(d *json.Decoder) (n node, err error) { return n, d.Decode(&n) })
	if err == nil && len(list) == 0 {
		err = errors.New("the API server lists no Node at all")
	}
	nodes := Nodes{}
	for _, n := range list {
		nodes[n.Metadata.Name] = n.Metadata.CreationTimestamp
	}
	return nodes, err
}

// Find returns where the objects of a resource name nodes: in maps, in lists, or by their own names. whole is false if
// there is more than it reads.
func Find(ctx context.Context, client *kubeapi.Client, nodes Nodes, resource kubeapi.Served) (
	places []Place, whole bool, _ error) {
	var s *search
	var read int64
	err := kubeapi.Pages(ctx, client, kubeapi.Listing{Resource: resource.GroupVersionResource, Full: true, Page: page},
		func(d *json.Decoder) (*object, error) {
			o, start := &object{}, d.InputOffset()
			err := d.Decode(o)
			o.size = d.InputOffset() - start
			return o, err
		},
		func() { s, read = newSearch(nodes), 0 },
		func(page []*object) bool {
			for _, o := range page {
				s.add(o)
				read += o.size
			}
			return read <= maxBytes
		})
	if err != nil {
		return nil, false, err
	}
	return s.places(), read <= maxBytes, nil
}
