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
	"unicode"
)

type goType struct {
	expr ast.Expr
	doc  string
}

// goTypes maps qualified names, such as config.Config, to their declarations.
type goTypes map[string]goType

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
					typeSpec := spec.(*ast.TypeSpec)
					// The parser attaches the comment to the group, unless the type is declared inside parentheses.
					types[file.Name.Name+"."+typeSpec.Name.Name] = goType{expr: typeSpec.Type, doc: group.Doc.Text() + typeSpec.Doc.Text()}
				}
			}
		}
	}
	return types, nil
}

// describeStructs returns a Markdown section for each of the named structs. It also describes the structs that their
// fields refer to, in depth-first order. It fails if a field has no comment.
func (types goTypes) describeStructs(pending []string) (string, error) {
	var text strings.Builder
	var errs []error
	written := map[string]bool{}
	for len(pending) > 0 {
		name := pending[0]
		pending = pending[1:]
		if written[name] {
			continue
		}
		written[name] = true

		fields, err := types.jsonFields(name)
		if err != nil {
			return "", err
		}
		_, shortName, _ := strings.Cut(name, ".")
		description := wrap(formatComment(types[name].doc, shortName, fields))
		fmt.Fprintf(&text, "\n## %s\n\n%s\n\n| Field | Type | Description |\n|---|---|---|\n", shortName, description)

		var referenced []string
		for _, field := range fields {
			if field.doc == "" {
				errs = append(errs, fmt.Errorf("%s: field %s has no comment", name, field.jsonName))
			}
			markdown, structName := types.describeType(field.pkg, field.expr)
			if structName != "" {
				referenced = append(referenced, structName)
			}
			fmt.Fprintf(&text, "| `%s` | %s | %s |\n", field.jsonName, markdown, formatComment(field.doc, shortName, fields))
		}
		pending = slices.Concat(referenced, pending)
	}
	return text.String(), errors.Join(errs...)
}

type goField struct {
	pkg      string // the package that declares the field
	goName   string
	jsonName string
	doc      string
	expr     ast.Expr // the field's type
}

// jsonFields returns the serialized fields of the named struct, including those of inlined embedded structs.
func (types goTypes) jsonFields(name string) ([]goField, error) {
	structType, ok := types[name].expr.(*ast.StructType)
	if !ok {
		return nil, fmt.Errorf("%s is not a struct", name)
	}
	pkg, _, _ := strings.Cut(name, ".")

	var fields []goField
	for _, decl := range structType.Fields.List {
		var jsonName string
		if decl.Tag != nil {
			tag, _ := strconv.Unquote(decl.Tag.Value)
			jsonName, _, _ = strings.Cut(reflect.StructTag(tag).Get("json"), ",")
		}
		isEmbedded := len(decl.Names) == 0
		if jsonName == "-" || !isEmbedded && !decl.Names[0].IsExported() {
			continue
		}
		if isEmbedded && jsonName == "" {
			promoted, err := types.jsonFields(typeName(pkg, decl.Type))
			if err != nil {
				return nil, err
			}
			fields = append(fields, promoted...)
			continue
		}

		field := goField{
			pkg:      pkg,
			goName:   decl.Names[0].Name,
			jsonName: jsonName,
			doc:      decl.Doc.Text() + decl.Comment.Text(),
			expr:     decl.Type,
		}
		if field.doc == "" {
			field.doc = findSharedComment(fields, field.goName)
		}
		fields = append(fields, field)
	}
	return fields, nil
}

// findSharedComment lets one comment, such as "Min and Max are ...", document several fields.
func findSharedComment(earlier []goField, goName string) string {
	mention := regexp.MustCompile(`\b` + goName + `\b`)
	for _, field := range slices.Backward(earlier) {
		if mention.MatchString(field.doc) {
			return field.doc
		}
	}
	return ""
}

// typeName returns the qualified name of a type that is referenced from package pkg, or "" for an unnamed type.
func typeName(pkg string, expr ast.Expr) string {
	switch e := expr.(type) {
	case *ast.StarExpr:
		return typeName(pkg, e.X)
	case *ast.Ident:
		return pkg + "." + e.Name
	case *ast.SelectorExpr:
		return e.X.(*ast.Ident).Name + "." + e.Sel.Name
	}
	return ""
}

// describeType returns the Markdown for the type of a field in package pkg. It describes unrecognized types as strings.
// structName is the qualified name of the named struct that the type refers to, either directly or through pointers,
// slices and maps. structName is empty if there is no such struct.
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
	if name == "schema.GroupVersionResource" {
		name = "config.Resource" // which documents its JSON form
	}
	// A named struct has a section of its own, so link to it.
	if _, ok := types[name].expr.(*ast.StructType); ok {
		_, short, _ := strings.Cut(name, ".")
		return fmt.Sprintf("[%s](#%s)", short, strings.ToLower(short)), name
	}

	// typeName also qualifies built-in types with pkg.
	switch name {
	case "time.Time", "metav1.Time", "metav1.MicroTime":
		return "timestamp", ""
	case "metav1.Condition":
		return "[Condition](https://pkg.go.dev/k8s.io/apimachinery/pkg/apis/meta/v1#Condition)", ""
	case "status.Flag", "metav1.GroupKind":
		return "object", ""
	case "metav1.Duration", "time.Duration":
		return "duration", ""
	case "config.Percent":
		return "percentage", ""
	case pkg + ".bool":
		return "boolean", ""
	case pkg + ".int", pkg + ".int32", pkg + ".int64", pkg + ".uint8", pkg + ".uint16", pkg + ".uint32", pkg + ".uint64":
		return "integer", ""
	}
	return "string", ""
}

// markerPattern matches controller-gen markers, such as +listType=map.
var markerPattern = regexp.MustCompile(`(?m)^\+\w.*$`)

// formatComment turns a doc comment into a single line for a Markdown table. It drops controller-gen markers, and
// replaces the Go names of the given fields with their JSON names. It skips a field whose Go name equals structName.
func formatComment(doc, structName string, fields []goField) string {
	text := markerPattern.ReplaceAllString(doc, "")
	text = strings.Join(strings.Fields(text), " ")

	for _, field := range fields {
		if field.goName == structName {
			continue // the comment might refer to the struct instead of the field
		}
		// A one-word name such as Mode is also an English word, so it is only replaced at the start of the comment.
		prefix := `(^)`
		if hasSeveralWords := strings.ContainsFunc(field.goName[1:], unicode.IsUpper); hasSeveralWords {
			prefix = `(^|[ (])`
		}
		mention := regexp.MustCompile(prefix + field.goName + `\b`)
		text = mention.ReplaceAllString(text, "$1`"+field.jsonName+"`")
	}
	return strings.ReplaceAll(text, "|", `\|`)
}
