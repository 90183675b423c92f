// Package framework provides the assertions and fixtures that are shared by all tests. Its subpackages run the real
// components that tests depend on.
package framework
