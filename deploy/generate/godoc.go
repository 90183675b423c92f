package main

import (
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

// sectionTypes are the structs that get a section of the configuration reference. The fields of any other struct are
// nested below the field that has its type.
var sectionTypes = []string{"config.Config", "status.Target", "config.Resource", "config.Kernel", "config.NodeRecovery"}

func (types goTypes) describeConfig() (string, error) {
	var text strings.Builder
	written := map[ast.Expr]bool{}
	for _, name := range sectionTypes {
		_, title, _ := strings.Cut(name, ".")
		fmt.Fprintf(&text, "\n## %s\n\n%s\n\n", title, wrap(types[name].doc, ""))
		if err := types.writeFields(&text, name, "", written); err != nil {
			return "", err
		}
	}
	return text.String(), nil
}

// writeFields writes a list item for each field of the named struct, and only names those that were already written for
// another struct. It fails if a field has no comment.
func (types goTypes) writeFields(text *strings.Builder, name, indent string, written map[ast.Expr]bool) error {
	fields, err := types.jsonFields(name)
	if err != nil {
		return err
	}
	var repeated []string
	for _, field := range fields {
		if written[field.expr] {
			repeated = append(repeated, "`"+field.jsonName+"`")
			continue
		}
		written[field.expr] = true
		if field.doc == "" {
			return fmt.Errorf("%s: field %s has no comment", name, field.jsonName)
		}
		markdown, nested := types.describeType(field.pkg, field.expr)
		// The first sentence of a nested struct's comment repeats that of the field.
		_, rules, _ := strings.Cut(strings.ReplaceAll(types[nested].doc, "\n", " "), ". ")
		doc := useJSONNames(strings.TrimPrefix(field.doc, field.goName)+rules, fields)
		item := fmt.Sprintf("- `%s` (%s) %s", field.jsonName, markdown, doc)
		fmt.Fprintf(text, "%s%s\n", indent, wrap(item, indent+"  "))
		if nested != "" {
			if err := types.writeFields(text, nested, indent+"  ", written); err != nil {
				return err
			}
		}
	}
	if len(repeated) > 0 {
		fmt.Fprintf(text, "%s- These fields are as above: %s.\n", indent, strings.Join(repeated, ", "))
	}
	return nil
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

		fields = append(fields, goField{
			pkg:      pkg,
			goName:   decl.Names[0].Name,
			jsonName: jsonName,
			doc:      decl.Doc.Text() + decl.Comment.Text(),
			expr:     decl.Type,
		})
	}
	return fields, nil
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
// nested is the qualified name of the struct that the type refers to, unless that struct is one of sectionTypes.
func (types goTypes) describeType(pkg string, expr ast.Expr) (markdown, nested string) {
	switch e := expr.(type) {
	case *ast.ArrayType:
		markdown, nested = types.describeType(pkg, e.Elt)
		return markdown + " array", nested
	case *ast.MapType:
		markdown, nested = types.describeType(pkg, e.Value)
		return markdown + " map", nested
	}

	name := typeName(pkg, expr)
	if name == "schema.GroupVersionResource" {
		name = "config.Resource" // which documents its JSON form
	}
	if slices.Contains(sectionTypes, name) {
		_, title, _ := strings.Cut(name, ".")
		return fmt.Sprintf("[%s](#%s)", title, strings.ToLower(title)), ""
	}
	if _, ok := types[name].expr.(*ast.StructType); ok {
		return "object", name
	}

	// typeName also qualifies built-in types with pkg.
	switch name {
	case "status.Flag", "metav1.GroupKind":
		return "object", ""
	case "duration.Duration", "time.Duration":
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

// useJSONNames replaces the Go names of fields in a comment, except for names such as Name that are also English words.
func useJSONNames(doc string, fields []goField) string {
	for _, field := range fields {
		if strings.ContainsFunc(field.goName[1:], unicode.IsLower) && strings.ContainsFunc(field.goName[1:], unicode.IsUpper) {
			doc = regexp.MustCompile(`\b`+field.goName+`\b`).ReplaceAllString(doc, "`"+field.jsonName+"`")
		}
	}
	return doc
}
