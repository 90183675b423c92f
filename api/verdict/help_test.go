package verdict

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestHelpMatchesConstants verifies that every reason and target state has help, that all help belongs to one of them,
// and that the help is well formed.
func TestHelpMatchesConstants(t *testing.T) {
	constants := slices.Concat(
		parseConstants(t, ".", "Reason"),
		parseConstants(t, "../../agent/noderecovery", "Reason"),
		parseConstants(t, "../v1alpha1", "State"),
	)
	names := HelpNames()
	for _, name := range constants {
		if !slices.Contains(names, name) {
			t.Errorf("%s has no help", name)
		}
	}

	for _, section := range HelpSections() {
		for _, help := range section.Items {
			if !slices.Contains(constants, help.Name) {
				t.Errorf("section %q has help for %s, which is not a reason or state", section.Title, help.Name)
			}
			if !strings.HasSuffix(help.Meaning, ".") {
				t.Errorf("the meaning of %s is not a complete sentence: %q", help.Name, help.Meaning)
			}
			if backquotes := strings.Count(help.Meaning+help.Advice, "`"); backquotes%2 != 0 {
				t.Errorf("the help for %s has unbalanced backquotes: %+v", help.Name, help)
			}
		}
	}
}

// parseConstants returns the values of the string constants of the named type in the package in dir.
func parseConstants(t *testing.T, dir, typeName string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	var values []string
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		values = append(values, literalsOfType(file, typeName)...)
	}
	if len(values) == 0 {
		t.Fatalf("found no constants of type %s in %s", typeName, dir)
	}
	return values
}

// literalsOfType returns the unquoted literals that a file assigns in declarations with the named type.
func literalsOfType(file *ast.File, typeName string) []string {
	var values []string
	for node := range ast.Preorder(file) {
		spec, ok := node.(*ast.ValueSpec)
		if !ok || unqualifiedName(spec.Type) != typeName {
			continue
		}
		for _, value := range spec.Values {
			if literal, ok := value.(*ast.BasicLit); ok {
				values = append(values, strings.Trim(literal.Value, `"`))
			}
		}
	}
	return values
}

// unqualifiedName returns the name of a type without its package, or "" if expr is not a named type.
func unqualifiedName(expr ast.Expr) string {
	switch expr := expr.(type) {
	case *ast.Ident:
		return expr.Name
	case *ast.SelectorExpr:
		return expr.Sel.Name
	}
	return ""
}
