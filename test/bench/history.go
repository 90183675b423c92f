package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"
)

// A version of a shared object, as it was written: how many keys it has, and how many came, changed and went since the
// one before.
type version struct {
	at                      time.Time
	bytes                   int
	keys                    int
	added, changed, removed int
	// keys by the configuration that their agents say they use, where they say so
	configs map[string]int
	entries map[string]json.RawMessage
}

// A versionLog follows a shared object with a key per node: the API server sends a watcher each version, whole.
type versionLog struct {
	mu      sync.Mutex
	all     []version                  // guarded by mu
	failure error                      // guarded by mu
	entries map[string]json.RawMessage // of the last version
	configs map[string]string          // likewise
}

// watchVersions follows the object until ctx ends. It returns when the first version is there.
func (c *cluster) watchVersions(ctx context.Context, resource schema.GroupVersionResource, namespace,
	name string) (*versionLog, error) {
	client, err := rest.HTTPClientFor(c.server.Config())
	if err != nil {
		return nil, fmt.Errorf("make a client to watch %s: %w", name, err)
	}
	path := "/apis/" + resource.GroupVersion().String()
	if namespace != "" {
		path += "/namespaces/" + namespace
	}
	query := url.Values{"watch": {"1"}, "fieldSelector": {"metadata.name=" + name}, "timeoutSeconds": {"36000"}}
	query.Set("resourceVersion", "0") // waiting for the latest one times out while the watch cache of a new CRD lags
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.server.Config().Host+path+"/"+resource.Resource+
		"?"+query.Encode(), nil)
	if err != nil {
		return nil, fmt.Errorf("watch %s: %w", name, err)
	}
	answer, err := client.Do(request)
	if err != nil {
		return nil, fmt.Errorf("watch %s: %w", name, err)
	}
	if answer.StatusCode != http.StatusOK {
		answer.Body.Close()
		return nil, fmt.Errorf("watch %s: %s", name, answer.Status)
	}
	l := &versionLog{entries: map[string]json.RawMessage{}, configs: map[string]string{}}
	go func() {
		defer answer.Body.Close()
		for events := json.NewDecoder(answer.Body); ; {
			var event struct{ Object json.RawMessage }
			err := events.Decode(&event)
			if err == nil {
				err = l.take(event.Object, time.Now())
			}
			if err != nil {
				l.mu.Lock()
				l.failure = fmt.Errorf("watch %s: %w", name, err)
				l.mu.Unlock()
				return
			}
		}
	}()
	return l, await(ctx, "the first version of "+name+" is seen", installLimit, 10*time.Millisecond,
		func() (bool, error) {
			v, err := l.last()
			return v.bytes > 0, err
		})
}

// take compares a version with the one before.
func (l *versionLog) take(object json.RawMessage, at time.Time) error {
	var shared struct {
		Kind   string
		Status struct{ Nodes map[string]json.RawMessage }
	}
	if err := json.Unmarshal(object, &shared); err != nil {
		return err
	}
	if shared.Kind == "Status" {
		return errors.New(string(object))
	}
	v := version{at: at, bytes: len(object), keys: len(shared.Status.Nodes), entries: shared.Status.Nodes, configs: map[string]int{}}
	for key, entry := range shared.Status.Nodes {
		switch before, known := l.entries[key]; {
		case !known:
			v.added++
		case !bytes.Equal(before, entry):
			v.changed++
		default:
			v.configs[l.configs[key]]++
			continue
		}
		var says struct{ Config string }
		if err := json.Unmarshal(entry, &says); err != nil {
			return fmt.Errorf("the key %s: %w", key, err)
		}
		l.configs[key] = says.Config
		v.configs[says.Config]++
	}
	for key := range l.entries {
		if _, still := shared.Status.Nodes[key]; !still {
			v.removed++
		}
	}
	l.entries = shared.Status.Nodes
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, v)
	return nil
}

// last is the newest version.
func (l *versionLog) last() (version, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.all) == 0 || l.failure != nil {
		return version{}, l.failure
	}
	return l.all[len(l.all)-1], nil
}

// between are the versions that were written after from, and not after to.
func (l *versionLog) between(from, to time.Time) []version {
	l.mu.Lock()
	defer l.mu.Unlock()
	var some []version
	for _, v := range l.all {
		if v.at.After(from) && !v.at.After(to) {
			some = append(some, v)
		}
	}
	return some
}
