package framework

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// StringConstants returns the sorted values of the string constants that a Go file declares with the given type. It
// fails the test if there are none.
func StringConstants(t testing.TB, file, typeName string) []string {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	var values []string
	ast.Inspect(parsed, func(n ast.Node) bool {
		spec, ok := n.(*ast.ValueSpec)
		if !ok {
			return true
		}
		name := spec.Type
		if qualified, ok := name.(*ast.SelectorExpr); ok {
			name = qualified.Sel
		}
		if name, ok := name.(*ast.Ident); ok && name.Name == typeName {
			for _, value := range spec.Values {
				values = append(values, strings.Trim(value.(*ast.BasicLit).Value, `"`))
			}
		}
		return true
	})
	slices.Sort(values)
	if len(values) == 0 {
		t.Fatalf("no constants of type %s in %s", typeName, file)
	}
	return values
}
