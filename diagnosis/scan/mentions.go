package scan

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

const (
	maxFieldsPerMention = 100
	// maxFieldsPerResource bounds the memory for the mentions in one resource.
	maxFieldsPerResource = 20000
)

// ignoredFields lists the fields that are not searched. The last two repeat other fields.
var ignoredFields = []document.FieldPath{
	{"apiVersion"},
	{"kind"},
	{"metadata", "uid"},
	{"metadata", "resourceVersion"},
	{"metadata", "creationTimestamp"},
	{"metadata", "deletionTimestamp"},
	{"metadata", "managedFields"},
	{"metadata", "annotations", corev1.LastAppliedConfigAnnotation},
}

// matcher finds node names in text, in a time that does not depend on their number. It is safe for concurrent use.
type matcher struct {
	// wanted holds the names to find. others holds those of existing Nodes, which hide the names that they contain: the
	// Node node-1-gpu is no mention of node-1.
	wanted map[string]*Node
	others map[string]string
	// prefixes holds each of those names up to the end of each of its words.
	prefixes map[string]bool
	items    map[itemID][]*Item
	targets  map[string]*status.Target
	// includeKept includes the objects with the keep annotation.
	includeKept bool
}

type itemID struct {
	node                      *Node
	resource, namespace, name string
}

// existingNames describes what is in use under each name, short name, hostname label and address of the existing Nodes, and under
// each address of an API server.
func existingNames(nodes Nodes, found *stuck.Result) map[string]string {
	names := map[string]string{}
	for _, ip := range found.APIServers {
		names[ip.String()] = "the address " + ip.String() + " of a running API server"
	}
	add := func(name, node string) { names[name] = "the Node " + node + ", which exists" }
	for hostname, node := range found.ByHostname {
		add(hostname, node)
	}
	for ip, node := range found.ByAddress {
		add(ip.String(), node)
	}
	for _, node := range slices.Sorted(maps.Keys(nodes)) { // a name sorts before those that it is short for
		add(node, node)
		if short, _, _ := strings.Cut(node, "."); names[short] == "" && strings.ContainsFunc(short, unicode.IsLetter) {
			add(short, node)
		}
	}
	return names
}

// newNameMatcher returns a matcher that supports only find.
func newNameMatcher(wanted map[string]*Node, others map[string]string) *matcher {
	m := &matcher{wanted: wanted, others: others, prefixes: map[string]bool{}}
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(m.wanted)), maps.Keys(m.others)) {
		for end := 1; end <= len(name); end++ {
			if endsWord(name, end) {
				m.prefixes[name[:end]] = true
			}
		}
	}
	return m
}

func (s *search) newMatcher() *matcher {
	m := newNameMatcher(s.byName, s.existing)
	m.items, m.targets, m.includeKept = map[itemID][]*Item{}, map[string]*status.Target{}, s.Node != ""
	for _, node := range s.result.Nodes {
		for i, item := range node.Items {
			for _, resource := range append([]string{item.Resource}, s.copies[targetObject{item.Target, item.Object}]...) {
				id := itemID{node, resource, item.Namespace, item.Name}
				m.items[id] = append(m.items[id], &node.Items[i])
			}
		}
	}
	for i := range s.Targets {
		m.targets[s.Targets[i].Name] = &s.Targets[i]
	}
	return m
}

// find returns the wanted nodes whose names text contains between separators, and the first of existingNames that it
// has. Of overlapping names, the first and longest one counts.
func (m *matcher) find(text string) (nodes sets.Set[*Node], existing string) {
	for start := 0; start < len(text); start++ {
		if !startsWord(text, start) || isSeparator(rune(text[start])) {
			continue
		}
		longest := ""
		for end := start + 1; end <= len(text); end++ {
			if !endsWord(text, end) {
				continue
			}
			candidate := text[start:end]
			if !m.prefixes[candidate] {
				break
			}
			if _, exists := m.others[candidate]; exists || m.wanted[candidate] != nil {
				longest = candidate
			}
		}
		if node := m.wanted[longest]; node != nil {
			if nodes == nil { // most texts have no match
				nodes = sets.New[*Node]()
			}
			nodes.Insert(node)
		} else if existing == "" {
			existing = m.others[longest]
		}
		start += len(longest)
	}
	return nodes, existing
}

type mentionSearch struct {
	*matcher
	resource kube.APIResource
	found    map[*Node][]Mention
	fields   int // in found

	object Mention // the fields that do not depend on the node
	path   []any   // of the current value in the object: a string for a key, and an int for an index
}

// escapedSpace replaces the JSON escapes that would otherwise join the word that follows them.
var escapedSpace = strings.NewReplacer(`\n`, " ", `\r`, " ", `\t`, " ", `\u003c`, " ", `\u003e`, " ", `\u0026`, " ")

func (m *mentionSearch) add(raw []byte) error {
	// Avoid decoding most objects. JSON does not escape the characters of a node name, so the raw text must contain it.
	if len(m.wanted) == 0 {
		return nil
	}
	if nodes, _ := m.find(escapedSpace.Replace(string(raw))); len(nodes) == 0 {
		return nil
	}
	var obj unstructured.Unstructured
	if err := json.Unmarshal(raw, &obj.Object); err != nil {
		return err
	}
	if document.IsKept(obj.GetAnnotations()) && !m.includeKept {
		return nil
	}

	m.object = Mention{Object: newObject(m.resource, obj.GetNamespace(), obj.GetName())}
	m.object.Terminating = obj.GetDeletionTimestamp() != nil
	for _, path := range ignoredFields {
		unstructured.RemoveNestedField(obj.Object, path...)
	}
	if m.object.Terminating {
		searched, err := json.Marshal(obj.Object)
		if err != nil {
			return err
		}
		m.object.HeldBy = kube.FirstFinalizers(obj.GetFinalizers())
		_, m.object.InUse = m.find(escapedSpace.Replace(string(searched)))
	}
	m.walk(obj.Object)
	if m.fields >= maxFieldsPerResource {
		return errTooLarge
	}
	return nil
}

// walk searches the keys and strings in the value at m.path. It does not search below a key that contains a name.
func (m *mentionSearch) walk(value any) {
	switch value := value.(type) {
	case string:
		m.record(value)
	case []any:
		for i, item := range value {
			m.path = append(m.path, i)
			m.walk(item)
			m.path = m.path[:len(m.path)-1]
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			m.path = append(m.path, key)
			if !m.record(key) {
				m.walk(value[key])
			}
			m.path = m.path[:len(m.path)-1]
		}
	}
}

// record adds m.path to the mentions of each node that text names, and reports whether it names any.
func (m *mentionSearch) record(text string) bool {
	nodes, _ := m.find(text)
	for node := range nodes {
		if m.fields >= maxFieldsPerResource || m.isItem(node, text) {
			continue
		}
		mentions := m.found[node]
		if len(mentions) == 0 || mentions[len(mentions)-1].Object != m.object.Object {
			mentions = append(mentions, m.object)
			m.found[node] = mentions
		}
		mention := &mentions[len(mentions)-1]
		isFinalizer := len(m.path) == 3 && m.path[0] == "metadata" && m.path[1] == "finalizers"
		if isFinalizer && mention.Finalizer == "" {
			mention.Finalizer = text
			mention.FinalizerIndex, _ = m.path[2].(int)
		}
		mention.InStatus = mention.InStatus || m.isInStatus()
		if len(mention.Fields) < maxFieldsPerMention {
			mention.Fields = append(mention.Fields, m.formatPath())
			m.fields++
		}
	}
	return len(nodes) > 0
}

// isInStatus is false inside nested lists, which hold statistics that their controller writes again.
func (m *mentionSearch) isInStatus() bool {
	lists := 0
	for _, segment := range m.path {
		if _, isIndex := segment.(int); isIndex {
			lists++
		}
	}
	return m.resource.HasStatus && m.path[0] == "status" && lists < 2
}

// isItem reports whether the text at m.path is part of one of the node's items.
func (m *mentionSearch) isItem(node *Node, text string) bool {
	for _, item := range m.items[itemID{node, m.object.Resource, m.object.Namespace, m.object.Name}] {
		// Parsing fails only for the empty path of a whole object, and then returns an empty path too.
		path, _ := document.ParseFieldPath(item.Path)
		isEqual := func(key string, segment any) bool { return segment == any(key) }
		if len(path) > len(m.path) || !slices.EqualFunc(path, m.path[:len(path)], isEqual) {
			continue
		}
		// The finalizers of other controllers may name the node too.
		if item.Path != document.FinalizersPath || nodeOfPatternEntry(m.targets[item.Target], item.Path, text) == item.Key {
			return true
		}
	}
	return false
}

func (m *mentionSearch) formatPath() string {
	var path string
	for _, segment := range m.path {
		switch segment := segment.(type) {
		case int:
			path += "[" + strconv.Itoa(segment) + "]"
		case string:
			segment = segment[:min(len(segment), maxPathLength)]
			if isFieldName(segment) {
				path += "." + segment
			} else {
				path += "[" + segment + "]"
			}
		}
		if len(path) > maxPathLength {
			path = strings.ToValidUTF8(path[:maxPathLength], "") + "…"
			break
		}
	}
	return strings.TrimPrefix(path, ".")
}
