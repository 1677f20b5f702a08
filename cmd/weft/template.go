package main

import (
	"encoding/json"
	"errors"
	"reflect"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"weft/cmd/weft/internal/typo"
	"weft/router/report"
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

// execTemplateError returns the error for a template that does not match the report's structure.
func execTemplateError(cmd *cobra.Command, err error) error {
	text := templateErrorPrefix.ReplaceAllString(err.Error(), "")
	if m := noFieldError.FindStringSubmatch(text); m != nil {
		path, field, in := m[1], m[2], m[3]
		if strings.HasPrefix(in, "[]") {
			list := strings.TrimSuffix(path, "."+field)
			return usageHint(cmd, "{{range "+list+"}}{{."+field+"}} {{end}} iterates over it", "-f: %s is a list", list)
		}

		fields := fieldsOf(reflect.TypeFor[report.Report](), strings.TrimPrefix(in, "*"))
		hint := "weft report shows all fields"
		if len(fields) > 0 {
			hint = "the available fields are " + strings.Join(fields, ", ")
		}
		if meant := typo.Hint(field, fields); meant != "" {
			hint = meant + "\n" + hint
		}
		return usageHint(cmd, hint, "-f: the report has no field %s", path)
	}

	if m := nilSectionError.FindStringSubmatch(text); m != nil {
		return fail("{{with ."+m[1]+"}}…{{end}} skips a missing section",
			"-f: the report has no %s section, because that feature is disabled", m[1])
	}
	return fail("weft report shows all fields", "-f: %w", errors.New(text))
}

// fieldsOf finds the named struct type within t, and lists its fields.
func fieldsOf(t reflect.Type, name string) []string {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct || t.PkgPath() != reflect.TypeFor[report.Report]().PkgPath() {
		return nil
	}

	var names []string
	for i := range t.NumField() {
		names = append(names, t.Field(i).Name)
	}
	if t.String() == name {
		return names
	}

	for i := range t.NumField() {
		if found := fieldsOf(t.Field(i).Type, name); found != nil {
			return found
		}
	}
	return nil
}
