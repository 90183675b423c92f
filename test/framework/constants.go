package framework

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// AssertConstantsDocumented fails unless a part of a document explains every constant of a type and nothing else. row matches what
// explains one, whose value is the first group; file is the Go file that has the constants.
func AssertConstantsDocumented(t testing.TB, part, row, file, typeName string) {
	t.Helper()
	var documented []string
	for _, match := range regexp.MustCompile(row).FindAllStringSubmatch(part, -1) {
		documented = append(documented, match[1])
	}
	slices.Sort(documented)
	documented = slices.Compact(documented) // a value may have two rows
	if want := StringConstants(t, file, typeName); !slices.Equal(documented, want) {
		t.Errorf("%s: documented %v\nin the code %v", typeName, documented, want)
	}
}

// StringConstants are the values of the string constants of that type, sorted.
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
