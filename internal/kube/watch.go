package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/url"
	"slices"
	"sync"
	"time"

	"weft/internal/kube/netpol"
	"weft/internal/wait"
)

// Getter sends a GET request to the API server, and returns the body of a successful response.
type Getter func(ctx context.Context, path string, query url.Values) (io.ReadCloser, error)

const (
	pageSize    = "500"
	pageTimeout = time.Minute
	// watchSeconds is how long the API server keeps a watch open, and watchTimeout how long the client does.
	watchSeconds = "300"
	watchTimeout = 6 * time.Minute
)

var errLoading = errors.New("the cluster's pods and policies have not been read yet")

// object is a pointer to one of the API objects in package netpol.
type object[T any] interface {
	*T
	Metadata() *netpol.Meta
}

// mirror is a copy of all objects of one kind. It keeps its content while the API server is unreachable.
type mirror[T any, P object[T]] struct {
	path string
	get  Getter

	mu      sync.Mutex    // guards the fields below
	objects map[string]*T // by key; nil before the first list. The objects are immutable.
	err     error         // of the last request
}

// snapshot returns the objects. It fails only if they have never been listed.
func (m *mirror[T, P]) snapshot() ([]*T, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.objects == nil {
		return nil, cmp.Or(m.err, errLoading)
	}
	return slices.Collect(maps.Values(m.objects)), nil
}

func (m *mirror[T, P]) lookup(key string) *T {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.objects[key]
}

// failure returns why the copy may be outdated.
func (m *mirror[T, P]) failure() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.err
}

func (m *mirror[T, P]) setFailure(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.err = err
}

// run lists and watches until ctx is done, and calls changed after each change.
func (m *mirror[T, P]) run(ctx context.Context, changed func()) {
	version := ""
	retry := wait.Backoff{First: firstRetry, Max: maxJoinRetry}
	for {
		began := time.Now()
		var err error
		if version == "" {
			var objects map[string]*T
			if objects, version, err = list[T, P](ctx, m.get, m.path); err == nil {
				m.mu.Lock()
				m.objects, m.err = objects, nil
				m.mu.Unlock()
				changed()
			}
		}
		if err == nil {
			version, err = m.watch(ctx, version, changed)
		}
		if m.setFailure(err); time.Since(began) > syncInterval {
			retry = wait.Backoff{First: admitRetry, Max: maxJoinRetry}
		}
		if retry.Sleep(ctx) != nil {
			return
		}
	}
}

// page is one part of a list.
type page[T any] struct {
	Metadata struct{ ResourceVersion, Continue string }
	Items    []T
}

func getPage[T any](ctx context.Context, get Getter, path string, query url.Values) (p page[T], err error) {
	ctx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()
	body, err := get(ctx, path, query)
	if err == nil {
		defer body.Close()
		err = json.NewDecoder(body).Decode(&p)
	}
	if err != nil {
		return p, fmt.Errorf("list %s: %w", path, err)
	}
	return p, nil
}

// list reads a consistent list, and returns it with its resource version.
func list[T any, P object[T]](ctx context.Context, get Getter, path string) (map[string]*T, string, error) {
	objects, query := map[string]*T{}, url.Values{"limit": {pageSize}}
	for {
		p, err := getPage[T](ctx, get, path, query)
		if err != nil {
			return nil, "", err
		}
		for _, o := range p.Items {
			objects[P(&o).Metadata().Key()] = &o
		}
		if p.Metadata.Continue == "" {
			return objects, p.Metadata.ResourceVersion, nil
		}
		query.Set("continue", p.Metadata.Continue)
	}
}

// watch applies the changes after a resource version until the stream ends. It returns the version reached, or "" if
// the objects must be listed again.
func (m *mirror[T, P]) watch(ctx context.Context, version string, changed func()) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	body, err := m.get(ctx, m.path, url.Values{
		"watch":               {"true"},
		"resourceVersion":     {version},
		"allowWatchBookmarks": {"true"},
		"timeoutSeconds":      {watchSeconds},
	})
	if errors.Is(err, ErrGone) {
		return "", nil
	}
	if err != nil {
		return version, fmt.Errorf("watch %s: %w", m.path, err)
	}
	defer body.Close()
	m.setFailure(nil)
	for events := json.NewDecoder(body); ; {
		var event struct {
			Type   string
			Object json.RawMessage
		}
		if err := events.Decode(&event); err != nil {
			return version, nil // the next request shows whether the API server has failed
		}
		o := new(T)
		if event.Type == "ERROR" || json.Unmarshal(event.Object, o) != nil {
			return "", nil
		}
		meta := P(o).Metadata()
		if version = meta.ResourceVersion; event.Type == "BOOKMARK" {
			continue
		}
		m.mu.Lock()
		if m.objects[meta.Key()] = o; event.Type == "DELETED" {
			delete(m.objects, meta.Key())
		}
		m.mu.Unlock()
		changed()
	}
}
