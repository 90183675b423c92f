package framework

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// StringConstants returns the sorted values of the string constants that a Go file declares with the given type.
// typeName has no package qualifier, and the values must be string literals. It fails the test if there are none.
func StringConstants(t testing.TB, file, typeName string) []string {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
	if err != nil {
		t.Fatal(err)
	}

	var values []string
	for node := range ast.Preorder(parsed) {
		spec, ok := node.(*ast.ValueSpec)
		if !ok || !isTypeNamed(spec.Type, typeName) {
			continue
		}
		for _, value := range spec.Values {
			quoted := value.(*ast.BasicLit).Value
			values = append(values, strings.Trim(quoted, `"`))
		}
	}
	if len(values) == 0 {
		t.Fatalf("no constants of type %s in %s", typeName, file)
	}
	slices.Sort(values)
	return values
}

// isTypeNamed reports whether a type expression is name, with or without a package qualifier.
func isTypeNamed(expr ast.Expr, name string) bool {
	switch expr := expr.(type) {
	case *ast.Ident:
		return expr.Name == name
	case *ast.SelectorExpr:
		return expr.Sel.Name == name
	default:
		return false
	}
}
