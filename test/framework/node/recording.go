package node

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// Event is one line of a recording, which is a JSON Lines file. Exactly one of Action, Pod and Sandboxes is set.
type Event struct {
	// At is the time since the start of the recording.
	At time.Duration `json:"at"`
	// Action describes a step that the scenario performed, such as deleting a pod.
	Action string `json:"action,omitempty"`
	// Type and Pod hold a watch event from the API server. Type is ADDED, MODIFIED or DELETED.
	Type string      `json:"event,omitempty"`
	Pod  *corev1.Pod `json:"pod,omitempty"`
	// Sandboxes is the complete list of the scenario's sandboxes after a change. It may point to an empty list.
	Sandboxes *[]Sandbox `json:"sandboxes,omitempty"`
}

// Sandbox is a pod sandbox as reported by the container runtime.
type Sandbox struct {
	Namespace string   `json:"namespace"`
	Name      string   `json:"name"`
	UID       string   `json:"uid"`
	IPs       []string `json:"ips,omitempty"`
	Ready     bool     `json:"ready,omitempty"`
}

// ReadRecording decodes the events of a recording.
func ReadRecording(r io.Reader) ([]Event, error) {
	const maxLineBytes = 1 << 20
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)

	var events []Event
	for lines.Scan() {
		var event Event
		if err := json.Unmarshal(lines.Bytes(), &event); err != nil {
			return nil, fmt.Errorf("line %d: %w", len(events)+1, err)
		}
		events = append(events, event)
	}
	return events, lines.Err()
}
