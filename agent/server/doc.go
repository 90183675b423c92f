// Package server answers over HTTP what others ask of an agent: people, with a page, programs with JSON, Prometheus, and
// the kubelet. Nothing that it serves can change anything.
//
//   - server.go: the servers. certificate.go, access.go: HTTPS, and who may read. guard.go, connections.go: what keeps
//     one client from hindering the others.
//   - view.go: what is shown of an agent. items.go, decisions.go: what that consists of.
//   - debug.go: the debug endpoint. query.go: what a request asks for.
//   - page.go: the page for people, with page_data.go, page_members.go and the templates in page.
package server
