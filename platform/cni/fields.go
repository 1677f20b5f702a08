package cni

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/types"

	"weft/api/workload"
)

// capabilities are those that the plugin obeys.
var capabilities = []string{"aliases", "io.kubernetes.cri.pod-annotations", "ips", "mac"}

// knownFields lists the fields of a configuration and of the objects in it. Others are errors, because a misspelled
// "subnet" would put containers into the wrong network.
var knownFields = map[string][]string{
	"": {
		"args", "capabilities", "cniVersion", "cniVersions", "dns", "ipam", "name", "prevResult", "runDir",
		"runtimeConfig", "subnet", "type",
	},
	"args.cni.":      {"ips", "labels", "mac"},
	"capabilities.":  capabilities,
	"dns.":           {"domain", "nameservers", "options", "search"},
	"ipam.":          {},
	"runtimeConfig.": capabilities,
}

// checkFields returns an error for the first field of an object that the plugin would not obey. path is the object's
// name followed by a dot, or "" for the configuration, which must be valid JSON.
func checkFields(path string, object []byte) error {
	// Walk the tokens, because decoding into a map would hide a field that is set twice.
	decoder := json.NewDecoder(bytes.NewReader(object))
	// Anything but an object is null here, because decoding has rejected the other types.
	if open, _ := decoder.Token(); open != json.Delim('{') {
		return nil
	}

	seen := map[string]bool{}
	for decoder.More() {
		token, _ := decoder.Token()
		key, _ := token.(string)
		var value json.RawMessage
		if err := decoder.Decode(&value); err != nil {
			return undecodableError(err)
		}

		if seen[key] {
			return invalidConfigError("the field %.80q is set twice", path+key)
		}
		seen[key] = true

		if hint := refusalHint(path, key, string(value)); hint != "" {
			return types.NewError(types.ErrUnsupportedField, fmt.Sprintf("unsupported field %.80q", path+key), hint)
		}

		// Descend into the objects whose fields are known, and into args, which contains args.cni.
		if inner := path + key + "."; knownFields[inner] != nil || inner == "args." {
			if err := checkFields(inner, value); err != nil {
				return err
			}
		}
	}
	return nil
}

// refusalHint returns what to do about a field that the plugin does not obey, or "" if the field is acceptable. path is
// the enclosing object, as for checkFields, and value is the field's JSON text. An empty case accepts the field.
func refusalHint(path, key, value string) string {
	switch {
	case slices.Contains(knownFields[path], key):
	case path == "args.": // each key is the namespace of one program
		// Other programs' keys are fine. Refuse only a key that looks like a misplaced setting of weft.
		resemblesField := slices.Contains([]string{"cni", "ips", "labels", Type}, strings.ToLower(key))
		resemblesLabel := workload.IsLabel(key) || workload.CheckLabel(key) != nil
		if key != "cni" && (resemblesField || resemblesLabel) {
			return "weft reads args.cni.ips, args.cni.mac and args.cni.labels"
		}
	case path == "ipam." && key == "type" && value == `""`: // the library's empty value
	case path == "ipam.":
		return "weft allocates addresses itself: remove ipam, and set subnet to choose a subnet"
	case path == "capabilities." && value == "false":
	case path == "capabilities." || path == "runtimeConfig.":
		return "weft has the capabilities " + strings.Join(capabilities, ", ") + ": declare others on a chained plugin"
	case path != "":
		return "the supported fields there are " + strings.Join(knownFields[path], ", ")
	// What remains is a top-level field.
	case workload.CheckLabel(key) != nil:
		return workload.CheckLabel(key).Error()
	case !strings.Contains(key, "."): // otherwise it is a label, or belongs to another program
		return "weft's own fields are subnet, runDir, and labels such as weft.allow"
	}
	return ""
}

// labelFields returns the fields of a configuration that are labels.
func labelFields(fields map[string]json.RawMessage) (map[string]string, error) {
	labels := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if !workload.IsLabel(key) {
			continue
		}

		var value *string
		if json.Unmarshal(fields[key], &value) != nil || value == nil {
			return nil, types.NewError(types.ErrDecodingFailure, "the label "+workload.ShowKey(key)+" is not a string",
				"put its value in quotes, with commas between the items")
		}
		labels[key] = *value
	}
	return labels, nil
}
