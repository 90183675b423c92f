package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A referencePage lists the fields of Go structs, as their comments explain them.
type referencePage struct {
	intro string
	types []string // PACKAGE.TYPE; those of their fields follow
}

var referencePages = map[string]referencePage{
	"configuration.md": {`# Configuration: all fields

A file is YAML or JSON. [configuration.md](../tasks/configure.md) explains it with examples;
` + "`unstale validate FILE`" + ` checks one. A duration is written as ` + "`90s` or `5m`" + `.
`, []string{"config.Config"}},
	"sweepreport.md": {`# SweepReport: all fields of its status

` + "`kubectl get sweepreport unstale -o yaml`" + ` shows it. Agents write it; nobody else needs to.
`, []string{"v1alpha1.SweepReportStatus"}},
	"debug.md": {`# Debug answers: all fields

Each answer of ` + "`/debug/…`" + ` is an object with ` + "`apiVersion`, `kind`, `node`" + ` (whose agent answers) and ` + "`time`" + `; then
` + "`status`, or `items`" + ` of one of the kinds below and ` + "`more`" + `, how many items were left out.
[observing.md](../tasks/monitor.md) has the addresses. Names and meanings are stable within an ` + "`apiVersion`" + `; new fields may
come. A field without a value may be absent.
`, []string{"server.Status", "server.Member", "server.Owner", "server.Target", "server.DecisionRecord", "kernel.ReleasedIP"}},
}

// reference returns the reference pages by their names in docs; folder is the module's.
func reference(folder string) (map[string][]byte, error) {
	types, err := readTypes(folder, "agent/config", "agent/kernel", "agent/server", "dataplane/podip", "status",
		"status/api/v1alpha1", "status/document", "status/noderecovery", "status/verdict")
	if err != nil {
		return nil, err
	}
	metrics, err := os.ReadFile(filepath.Join(folder, "agent/telemetry/testdata/metrics.txt"))
	if err != nil {
		return nil, err
	}
	all := map[string][]byte{"reference/metrics.md": metricsPage(string(metrics)), "reference/reasons.md": reasonsPage()}
	var missing []error
	for name, page := range referencePages {
		text := strings.Builder{}
		text.WriteString("<!-- Written by make generate from the comments of the code; do not edit. -->\n" + page.intro)
		for todo, done := page.types, []string{}; len(todo) > 0; todo = todo[1:] {
			if slices.Contains(done, todo[0]) {
				continue
			}
			done = append(done, todo[0])
			more, err := types.section(&text, todo[0])
			missing = append(missing, err)
			todo = slices.Concat(todo[:1], more, todo[1:])
		}
		all["reference/"+name] = []byte(text.String())
	}
	return all, errors.Join(missing...)
}

// A goType is a declared type with its comment.
type goType struct {
	expr ast.Expr
	doc  string
}

type goTypes map[string]goType // by PACKAGE.TYPE

// readTypes reads the types that packages declare.
func readTypes(folder string, packages ...string) (goTypes, error) {
	types := goTypes{}
	for _, dir := range packages {
		files, err := filepath.Glob(filepath.Join(folder, dir, "*.go"))
		if err != nil {
			return nil, err
		}
		for _, name := range files {
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
			if err != nil {
				return nil, err
			}
			for _, declared := range file.Decls {
				group, ok := declared.(*ast.GenDecl)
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

// section writes a table of a struct's fields, and returns the structs that they are made of.
func (types goTypes) section(text *strings.Builder, name string) (more []string, err error) {
	t, ok := types[name].expr.(*ast.StructType)
	if !ok {
		return nil, fmt.Errorf("the reference names %s, which is no struct", name)
	}
	pkg, short, _ := strings.Cut(name, ".")
	fields, err := types.fields(pkg, t)
	if err != nil {
		err = fmt.Errorf("%s: %w", name, err)
	}
	fmt.Fprintf(text, "\n## %s\n\n%s\n\n| field | type | meaning |\n|---|---|---|\n", short,
		wrap(explain(types[name].doc, short, fields)))
	for _, f := range fields {
		form, of := types.describe(f.pkg, f.expr)
		if of != "" {
			more = append(more, of)
		}
		fmt.Fprintf(text, "| `%s` | %s | %s |\n", f.json, form, explain(f.doc, short, fields))
	}
	return more, err
}

type goField struct {
	pkg, name, json, doc string
	expr                 ast.Expr
}

// fields are those that a struct has in JSON, also from embedded ones.
func (types goTypes) fields(pkg string, t *ast.StructType) (all []goField, err error) {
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
				return nil, fmt.Errorf("%s is embedded, and no struct", name)
			}
			more, err := types.fields(strings.Split(name, ".")[0], embedded)
			if err != nil {
				return nil, err
			}
			all = append(all, more...)
			continue
		}
		field := goField{pkg, f.Names[0].Name, tag, f.Doc.Text() + f.Comment.Text(), f.Type}
		// One comment may be for several fields.
		for i := len(all) - 1; i >= 0 && field.doc == ""; i-- {
			if regexp.MustCompile(`\b` + field.name + `\b`).MatchString(all[i].doc) {
				field.doc = all[i].doc
			}
		}
		if field.doc == "" {
			err = errors.Join(err, fmt.Errorf("the field %s needs a comment, for the reference", tag))
		}
		all = append(all, field)
	}
	return all, err
}

func typeName(pkg string, expr ast.Expr) string {
	switch e := expr.(type) {
	case *ast.Ident:
		return pkg + "." + e.Name
	case *ast.SelectorExpr:
		return e.X.(*ast.Ident).Name + "." + e.Sel.Name
	}
	return ""
}

// describe says of which form a field is, and which struct it is made of, if any.
func (types goTypes) describe(pkg string, expr ast.Expr) (form, of string) {
	switch e := expr.(type) {
	case *ast.StarExpr:
		return types.describe(pkg, e.X)
	case *ast.ArrayType:
		form, of = types.describe(pkg, e.Elt)
		return "list of " + form, of
	case *ast.StructType:
		return "`{}`", ""
	case *ast.MapType:
		form, of = types.describe(pkg, e.Value)
		return "map to " + form, of
	}
	name := typeName(pkg, expr)
	if _, is := types[name].expr.(*ast.StructType); is {
		_, short, _ := strings.Cut(name, ".")
		return fmt.Sprintf("[%s](#%s)", short, strings.ToLower(short)), name
	}
	switch name {
	case "time.Time", "metav1.Time", "metav1.MicroTime":
		return "time", ""
	case "metav1.Condition":
		return "[Condition](https://pkg.go.dev/k8s.io/apimachinery/pkg/apis/meta/v1#Condition)", ""
	case "config.Duration":
		return "duration", ""
	case "config.Percent":
		return "percentage", ""
	case pkg + ".bool":
		return "true or false", ""
	case pkg + ".int", pkg + ".int64", pkg + ".uint8", pkg + ".uint16", pkg + ".uint32":
		return "number", ""
	}
	return "text", ""
}

// markerPattern matches controller-gen markers, such as +listType=map.
var markerPattern = regexp.MustCompile(`(?m)^\+\w.*$`)

// explain makes a comment one paragraph, with the fields' names as a file has them. of is the struct's name: a field of
// the same name stays as it is.
func explain(doc, of string, fields []goField) string {
	text := strings.Join(strings.Fields(markerPattern.ReplaceAllString(doc, "")), " ")
	for _, f := range fields {
		// A short name is also a word, but for the first one of the comment.
		inside := "$^"
		if strings.ToLower(f.name[1:]) != f.name[1:] {
			inside = "[ (]"
		}
		if f.name != of {
			text = regexp.MustCompile(`(^|`+inside+`)`+f.name+`\b`).ReplaceAllString(text, "$1`"+f.json+"`")
		}
	}
	return strings.ReplaceAll(text, "|", `\|`)
}

// wrap breaks a paragraph into lines of at most 120 characters.
func wrap(text string) string {
	var lines []string
	line := ""
	for word := range strings.FieldsSeq(text) {
		if len(line)+1+len(word) > 120 {
			lines, line = append(lines, line), ""
		}
		line = strings.TrimSpace(line + " " + word)
	}
	return strings.Join(append(lines, line), "\n")
}

// metricsPage lists metrics from what an agent serves.
func metricsPage(served string) []byte {
	text := strings.Builder{}
	text.WriteString(`<!-- Written by make generate from what an agent serves; do not edit. -->
# Metrics

` + "`/metrics` on `http.metricsAddress`" + ` (127.0.0.1:9811) has these beside those of Go and of the process. Only owners
count a target of shared resources, and each agent its own node's kernel tables. So add up over agents:
` + "`sum by (target) (unstale_stale_entries)`" + `.

| metric | type | labels | meaning |
|---|---|---|---|
`)
	metric := regexp.MustCompile(`(?m)^# HELP (unstale_\w+) (.*)\n# TYPE \w+ (\w+)\n(.*)$`)
	for _, m := range metric.FindAllStringSubmatch(served, -1) {
		var labels []string
		for _, label := range regexp.MustCompile(`(\w+)="`).FindAllStringSubmatch(m[4], -1) {
			if label[1] != "le" {
				labels = append(labels, label[1])
			}
		}
		fmt.Fprintf(&text, "| `%s` | %s | %s | %s |\n", m[1], m[3], strings.Join(labels, ", "), m[2])
	}
	return []byte(text.String())
}
