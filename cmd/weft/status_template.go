package main

import (
	"encoding/json"
	"errors"
	"reflect"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"weft/api/report"
	"weft/cmd/weft/internal/typo"
)

// Support for `weft report -f`: the json function, and readable versions of text/template's errors.

func toJSON(v any) (string, error) {
	if l := reflect.ValueOf(v); l.Kind() == reflect.Slice && l.IsNil() {
		return "[]", nil
	}
	b, err := json.Marshal(v)
	return string(withoutNulls(b)), err
}

var (
	templateErrorPrefix = regexp.MustCompile(`^template: report:[0-9:]+ (executing "report" at )?`)
	noFieldError        = regexp.MustCompile(`^<(.*)>: can't evaluate field (\w+) in type (\S+)$`)
	nilSectionError     = regexp.MustCompile(`nil pointer evaluating \*report\.(\w+)\.`)
)

// parseTemplateError returns the usage error for a template with invalid syntax.
func parseTemplateError(cmd *cobra.Command, err error) error {
	return usageHint(
		cmd,
		"for example: weft report -f '{{.Router.ID}}'",
		"-f: %s",
		templateErrorPrefix.ReplaceAllString(err.Error(), ""),
	)
}

// execTemplateError rewords the error of text/template for a template that does not match the report's structure, and
// adds a hint.
func execTemplateError(cmd *cobra.Command, err error) error {
	text := templateErrorPrefix.ReplaceAllString(err.Error(), "")
	if m := noFieldError.FindStringSubmatch(text); m != nil {
		path, field, typeName := m[1], m[2], m[3]
		if strings.HasPrefix(typeName, "[]") {
			// The template has applied a field to a list instead of to its elements.
			list := strings.TrimSuffix(path, "."+field)
			return usageHint(cmd, "{{range "+list+"}}{{."+field+"}} {{end}} iterates over it", "-f: %s is a list", list)
		}

		// The field does not exist, so list those that do, and suggest a similar one.
		fields := fieldsOf(reflect.TypeFor[report.Report](), strings.TrimPrefix(typeName, "*"))
		hint := "weft report shows all fields"
		if len(fields) > 0 {
			hint = "the available fields are " + strings.Join(fields, ", ")
		}
		if suggestion := typo.Hint(field, fields); suggestion != "" {
			hint = suggestion + "\n" + hint
		}
		return usageHint(cmd, hint, "-f: the report has no field %s", path)
	}

	// The report has a nil section for a feature that is disabled.
	if m := nilSectionError.FindStringSubmatch(text); m != nil {
		return fail("{{with ."+m[1]+"}}…{{end}} skips a missing section",
			"-f: the report has no %s section, because that feature is disabled", m[1])
	}
	return fail("weft report shows all fields", "-f: %w", errors.New(text))
}

// fieldsOf searches t and the types of its fields for the struct type with the given name, such as "report.Router", and
// lists that type's fields. It returns nil if there is no such type.
func fieldsOf(t reflect.Type, name string) []string {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}

	// Types of other packages, such as time.Time, are not searched.
	if t.Kind() != reflect.Struct || t.PkgPath() != reflect.TypeFor[report.Report]().PkgPath() {
		return nil
	}

	var names []string
	for field := range t.Fields() {
		if field.IsExported() {
			names = append(names, field.Name)
		}
	}
	if t.String() == name {
		return names
	}

	for field := range t.Fields() {
		if found := fieldsOf(field.Type, name); found != nil {
			return found
		}
	}
	return nil
}
