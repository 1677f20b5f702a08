package payload

import (
	"strconv"
	"strings"
)

// TagOrigin describes the container that [Tags] come from, as far as Traefik's Docker provider depends on it.
//
// It travels in the list, as tags that begin with "weft.". Release 0.3.0 sends none, and serves them like any other.
type TagOrigin struct {
	Name    string `json:"Name,omitempty"`    // the container's name, or SERVICE_PROJECT for Compose
	Compose bool   `json:"Compose,omitempty"` // all replicas have the same Name
	// Owner is set for a sidecar, which has no addresses of its own: it is the container whose network it shares.
	Owner string `json:"Owner,omitempty"`
	Port  uint16 `json:"Port,omitempty"` // the lowest port that a sidecar exposes
}

const originPrefix = "weft."

// Tags returns the tags that carry the origin.
func (o TagOrigin) Tags() (tags []string) {
	add := func(key, value string, present bool) {
		if present {
			tags = append(tags, originPrefix+key+"="+value)
		}
	}

	add("name", o.Name, o.Name != "")
	add("compose", "true", o.Compose)
	add("owner", o.Owner, o.Owner != "")
	add("port", strconv.Itoa(int(o.Port)), o.Port != 0)
	return tags
}

// CutOrigin separates the origin in a list of tags from the labels. It drops the fields that it does not know.
func CutOrigin(list []string) (origin TagOrigin, labels []string) {
	for _, tag := range list {
		field, isOrigin := strings.CutPrefix(tag, originPrefix)
		switch key, value, _ := strings.Cut(field, "="); {
		case !isOrigin:
			labels = append(labels, tag)
		case key == "name":
			origin.Name = value
		case key == "compose":
			origin.Compose = value == "true"
		case key == "owner":
			origin.Owner = value
		case key == "port":
			if n, err := strconv.ParseUint(value, 10, 16); err == nil {
				origin.Port = uint16(n)
			}
		}
	}
	return origin, labels
}
