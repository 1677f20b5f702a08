package webui

import (
	"encoding"
	"reflect"
	"strings"
)

// mergePatch returns the JSON Merge Patch (RFC 7396) from old to next, which have the same type, ready for
// json.Marshal. It returns nil if they are equal. Comparing values costs a tenth of comparing their JSON.
func mergePatch(old, next reflect.Value) any {
	// Structs and maps are JSON objects, which are patched member by member. Any other value, including a slice, is
	// replaced as a whole.
	switch {
	case next.Kind() == reflect.Pointer && !old.IsNil() && !next.IsNil():
		return mergePatch(old.Elem(), next.Elem())
	case next.Kind() == reflect.Struct && !isText(next):
		patch := map[string]any{}
		for i := range next.NumField() {
			p := mergePatch(old.Field(i), next.Field(i))
			if p == nil {
				continue
			}

			// A snapshot would lack the field, so the patch deletes it with a null.
			field := next.Type().Field(i)
			if next.Field(i).IsZero() && strings.Contains(field.Tag.Get("json"), ",omitzero") {
				p = nil
			}
			patch[field.Name] = p
		}
		return unlessEmpty(patch)
	case next.Kind() == reflect.Map:
		patch := map[string]any{}
		// In a merge patch, null deletes a key.
		for _, k := range old.MapKeys() {
			if !next.MapIndex(k).IsValid() {
				patch[k.String()] = nil
			}
		}
		for k, v := range next.Seq2() {
			if oldValue := old.MapIndex(k); !oldValue.IsValid() {
				patch[k.String()] = v.Interface()
			} else if p := mergePatch(oldValue, v); p != nil {
				patch[k.String()] = p
			}
		}
		return unlessEmpty(patch)
	case reflect.DeepEqual(old.Interface(), next.Interface()):
		return nil
	}
	return next.Interface()
}

// isText reports whether a struct, such as a time, is encoded as a JSON string.
func isText(v reflect.Value) bool {
	_, is := v.Interface().(encoding.TextMarshaler)
	return is
}

func unlessEmpty(patch map[string]any) any {
	if len(patch) == 0 {
		return nil
	}
	return patch
}
