package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// goType is a type declaration and its doc comment.
type goType struct {
	expr ast.Expr
	doc  string
}

// goTypes maps qualified names, such as config.Config, to their declarations.
type goTypes map[string]goType

// parseTypes returns the types that are declared in the given package directories.
func parseTypes(packages []string) (goTypes, error) {
	types := goTypes{}
	for _, dir := range packages {
		files, err := filepath.Glob(filepath.Join(dir, "*.go"))
		if err != nil {
			return nil, err
		}
		for _, name := range files {
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
			if err != nil {
				return nil, err
			}
			for _, decl := range file.Decls {
				group, ok := decl.(*ast.GenDecl)
				if !ok || group.Tok != token.TYPE {
					continue
				}
				for _, spec := range group.Specs {
					t := spec.(*ast.TypeSpec)
					types[file.Name.Name+"."+t.Name.Name] = goType{t.Type, group.Doc.Text() + t.Doc.Text()}
				}
			}
		}
	}
	return types, nil
}

// describeStructs returns a Markdown section for each of the named structs, each followed by the structs that its fields
// refer to. It fails if a field has no comment.
func (types goTypes) describeStructs(names []string) (string, error) {
	var text strings.Builder
	var errs []error
	written := map[string]bool{}
	for pending := names; len(pending) > 0; {
		name := pending[0]
		pending = pending[1:]
		if written[name] {
			continue
		}
		written[name] = true
		referenced, err := types.writeSection(&text, name)
		errs = append(errs, err)
		pending = slices.Concat(referenced, pending)
	}
	return text.String(), errors.Join(errs...)
}

// writeSection writes a heading, the doc comment and a table of fields for the named struct. It returns the names of the
// structs that the fields refer to.
func (types goTypes) writeSection(text *strings.Builder, name string) (referenced []string, err error) {
	t, ok := types[name].expr.(*ast.StructType)
	if !ok {
		return nil, fmt.Errorf("%s is not a struct", name)
	}
	pkg, short, _ := strings.Cut(name, ".")
	fields, err := types.jsonFields(pkg, t)
	if err != nil {
		err = fmt.Errorf("%s: %w", name, err)
	}
	fmt.Fprintf(text, "\n## %s\n\n%s\n\n| Field | Type | Description |\n|---|---|---|\n", short,
		wrap(formatComment(types[name].doc, short, fields)))
	for _, f := range fields {
		markdown, structName := types.describeType(f.pkg, f.expr)
		if structName != "" {
			referenced = append(referenced, structName)
		}
		fmt.Fprintf(text, "| `%s` | %s | %s |\n", f.json, markdown, formatComment(f.doc, short, fields))
	}
	return referenced, err
}

// goField is a serialized struct field. name is its Go name, and json its JSON name.
type goField struct {
	pkg, name, json, doc string
	expr                 ast.Expr
}

// jsonFields returns the serialized fields of a struct in package pkg, including those of embedded structs.
func (types goTypes) jsonFields(pkg string, t *ast.StructType) (fields []goField, err error) {
	for _, f := range t.Fields.List {
		var tag string
		if f.Tag != nil {
			text, _ := strconv.Unquote(f.Tag.Value)
			tag, _, _ = strings.Cut(reflect.StructTag(text).Get("json"), ",")
		}
		switch {
		case tag == "-", len(f.Names) > 0 && !f.Names[0].IsExported():
			continue
		case len(f.Names) == 0 && tag == "":
			name := typeName(pkg, f.Type)
			embedded, ok := types[name].expr.(*ast.StructType)
			if !ok {
				return nil, fmt.Errorf("embedded type %s is not a struct", name)
			}
			promoted, err := types.jsonFields(strings.Split(name, ".")[0], embedded)
			if err != nil {
				return nil, err
			}
			fields = append(fields, promoted...)
			continue
		}
		field := goField{pkg, f.Names[0].Name, tag, f.Doc.Text() + f.Comment.Text(), f.Type}
		// A field without a comment inherits that of an earlier field that mentions it.
		for i := len(fields) - 1; i >= 0 && field.doc == ""; i-- {
			if regexp.MustCompile(`\b` + field.name + `\b`).MatchString(fields[i].doc) {
				field.doc = fields[i].doc
			}
		}
		if field.doc == "" {
			err = errors.Join(err, fmt.Errorf("field %s has no comment", tag))
		}
		fields = append(fields, field)
	}
	return fields, err
}

// typeName returns the qualified name of a type that is referenced from package pkg, or "" for an unnamed type.
func typeName(pkg string, expr ast.Expr) string {
	switch e := expr.(type) {
	case *ast.Ident:
		return pkg + "." + e.Name
	case *ast.SelectorExpr:
		return e.X.(*ast.Ident).Name + "." + e.Sel.Name
	}
	return ""
}

// describeType returns the Markdown for a field type. If the type is or contains a struct, it also returns its name.
func (types goTypes) describeType(pkg string, expr ast.Expr) (markdown, structName string) {
	switch e := expr.(type) {
	case *ast.StarExpr:
		return types.describeType(pkg, e.X)
	case *ast.ArrayType:
		markdown, structName = types.describeType(pkg, e.Elt)
		return "array of " + markdown, structName
	case *ast.StructType:
		return "object", ""
	case *ast.MapType:
		markdown, structName = types.describeType(pkg, e.Value)
		return "map of " + markdown, structName
	}
	name := typeName(pkg, expr)
	if _, ok := types[name].expr.(*ast.StructType); ok {
		_, short, _ := strings.Cut(name, ".")
		return fmt.Sprintf("[%s](#%s)", short, strings.ToLower(short)), name
	}
	switch name {
	case "time.Time", "metav1.Time", "metav1.MicroTime":
		return "timestamp", ""
	case "metav1.Condition":
		return "[Condition](https://pkg.go.dev/k8s.io/apimachinery/pkg/apis/meta/v1#Condition)", ""
	case "metav1.Duration":
		return "duration", ""
	case "config.Percent":
		return "percentage", ""
	case pkg + ".bool":
		return "boolean", ""
	case pkg + ".int", pkg + ".int32", pkg + ".int64", pkg + ".uint8", pkg + ".uint16", pkg + ".uint32":
		return "integer", ""
	}
	return "string", ""
}

// markerPattern matches controller-gen markers, such as +listType=map.
var markerPattern = regexp.MustCompile(`(?m)^\+\w.*$`)

// formatComment turns a doc comment into a single line of Markdown, and replaces Go field names with their JSON names.
// It skips a field that has the same name as its struct.
func formatComment(doc, structName string, fields []goField) string {
	text := strings.Join(strings.Fields(markerPattern.ReplaceAllString(doc, "")), " ")
	for _, f := range fields {
		// A one-word name such as Mode is also an English word, so it is only replaced at the start of the comment.
		prefix := `(^)`
		if strings.ToLower(f.name[1:]) != f.name[1:] {
			prefix = `(^|[ (])`
		}
		if f.name != structName {
			text = regexp.MustCompile(prefix+f.name+`\b`).ReplaceAllString(text, "$1`"+f.json+"`")
		}
	}
	return strings.ReplaceAll(text, "|", `\|`)
}
