package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/url"
	"slices"
	"sync"
	"time"

	"weft/internal/wait"
	"weft/platform/kube/netpol"
)

// Getter sends a GET request to the API server, and returns the body of a successful response.
type Getter func(ctx context.Context, path string, query url.Values) (io.ReadCloser, error)

const (
	pageSize    = "500"
	pageTimeout = time.Minute
	// watchDuration is how long the API server keeps a watch open, on average. The client waits for watchGrace longer.
	watchDuration = 5 * time.Minute
	watchGrace    = time.Minute
	// After an outage, all nodes list again. To spread that load, each first waits for a random time of up to
	// relistPerObject per object, but at most maxRelistDelay. So a small cluster loses no time, and a new pod is
	// admitted before workload.AdmitTimeout.
	relistPerObject = time.Millisecond
	maxRelistDelay  = 10 * time.Second
)

var errLoading = errors.New("the cluster's pods and policies have not been read yet")

// object is a pointer to one of the API objects in package netpol.
type object[T any] interface {
	*T
	Metadata() *netpol.Meta
}

// mirror is a copy of all objects of one kind. It keeps its content while the API server is unreachable.
type mirror[T any, P object[T]] struct {
	path          string
	get           Getter
	listFromCache bool // list from the API server's cache, which spares etcd

	mu              sync.Mutex    // guards the fields below
	objects         map[string]*T // by key; nil before the first list. The objects are immutable.
	resourceVersion string        // of the last change to objects
	lastErr         error         // of the last request
}

// snapshot returns the objects. It fails only if they have never been listed.
func (m *mirror[T, P]) snapshot() ([]*T, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.objects == nil {
		return nil, cmp.Or(m.lastErr, errLoading)
	}
	return slices.Collect(maps.Values(m.objects)), nil
}

func (m *mirror[T, P]) lookup(key string) *T {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.objects[key]
}

// lastFailure returns why the copy may be outdated.
func (m *mirror[T, P]) lastFailure() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lastErr
}

func (m *mirror[T, P]) setFailure(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lastErr = err
}

// run keeps the mirror current until ctx is done, and calls changed after each change. before is nil for a new object,
// and after is nil for a deleted one. Both are nil after a list, which may have changed anything.
func (m *mirror[T, P]) run(ctx context.Context, changed func(before, after *T)) {
	// This is the resource version to watch from. While it is empty, the objects must be listed first.
	version := ""
	retry := wait.Backoff{First: firstRetry, Max: maxJoinRetry}
	for {
		startedAt := time.Now()
		var err error
		if version == "" {
			if version, err = m.relist(ctx); err == nil {
				changed(nil, nil)
			}
		}
		if err == nil {
			version, err = m.watchChanges(ctx, version, changed)
		}
		m.setFailure(err)

		// A watch that has lasted for a while has probably ended normally, so renew it almost immediately.
		if time.Since(startedAt) > syncInterval {
			retry = wait.Backoff{First: firstAdmitRetry, Max: maxJoinRetry}
		}
		if wait.Sleep(ctx, jitter(retry.Next())) != nil {
			return
		}
	}
}

// jitter returns a random duration between a half and one and a half times d.
func jitter(d time.Duration) time.Duration { return d/2 + rand.N(d) }

// relist replaces the objects, and returns their resource version.
func (m *mirror[T, P]) relist(ctx context.Context) (string, error) {
	m.mu.Lock()
	spread := min(time.Duration(len(m.objects))*relistPerObject, maxRelistDelay)
	knownVersion := m.resourceVersion
	m.mu.Unlock()

	// After an outage, all nodes list at the same time, so spread their requests according to the size of the list.
	if err := wait.Sleep(ctx, rand.N(spread+1)); err != nil {
		return "", err
	}

	query := url.Values{}
	// This version lets the API server answer from its cache, which spares etcd.
	if m.listFromCache {
		query.Set("resourceVersion", "0")
	}
	objects, version, err := listWith[T, P](ctx, m.get, m.path, query)
	// A lagging cache must not undo changes that the mirror has already seen, so fall back to a consistent list.
	if err == nil && m.listFromCache && isOlderVersion(version, knownVersion) {
		objects, version, err = list[T, P](ctx, m.get, m.path)
	}

	if err == nil {
		m.mu.Lock()
		m.objects, m.resourceVersion, m.lastErr = objects, version, nil
		m.mu.Unlock()
	}
	return version, err
}

// isOlderVersion compares resource versions, which are decimal numbers.
func isOlderVersion(a, b string) bool {
	return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) < 0
}

// page is one part of a list.
type page[T any] struct {
	Metadata struct {
		ResourceVersion string `json:"ResourceVersion"`
		Continue        string `json:"Continue"`
	}
	Items []T
}

// decode reads a list response one item at a time. A list from the API server's cache has no pages, and would not fit
// into memory as JSON.
func (p *page[T]) decode(decoder *json.Decoder) error {
	// Skip the opening brace, and then read the fields in whatever order they come.
	_, err := decoder.Token()
	for err == nil && decoder.More() {
		var key json.Token
		switch key, err = decoder.Token(); {
		case err != nil:
		case key == "metadata":
			err = decoder.Decode(&p.Metadata)
		case key == "items":
			err = p.decodeItems(decoder)
		default:
			err = decoder.Decode(new(json.RawMessage))
		}
	}

	if err == nil {
		// Reading the closing brace fails if the response is truncated.
		_, err = decoder.Token()
	}
	return err
}

func (p *page[T]) decodeItems(decoder *json.Decoder) error {
	// A nil token is JSON null, which stands for an empty list.
	if start, err := decoder.Token(); err != nil || start == nil {
		return err
	}
	for decoder.More() {
		var item T
		if err := decoder.Decode(&item); err != nil {
			return err
		}
		p.Items = append(p.Items, item)
	}
	_, err := decoder.Token()
	return err
}

func getPage[T any](ctx context.Context, get Getter, path string, query url.Values) (p page[T], err error) {
	ctx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()

	body, err := get(ctx, path, query)
	if err == nil {
		defer body.Close()
		err = p.decode(json.NewDecoder(body))
	}
	if err != nil {
		return p, fmt.Errorf("list %s: %w", path, err)
	}
	return p, nil
}

// list reads a consistent list, and returns it with its resource version.
func list[T any, P object[T]](ctx context.Context, get Getter, path string) (map[string]*T, string, error) {
	return listWith[T, P](ctx, get, path, url.Values{})
}

// listWith is list with parameters for the first request.
func listWith[T any, P object[T]](
	ctx context.Context, get Getter, path string, query url.Values,
) (map[string]*T, string, error) {
	objects := map[string]*T{}
	query.Set("limit", pageSize)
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

		// The continue token implies the resource version, which must not be repeated.
		query = url.Values{"limit": {pageSize}, "continue": {p.Metadata.Continue}}
	}
}

// watchChanges applies the changes after a resource version until the stream ends. It returns the version reached, or
// "" if the objects must be listed again.
func (m *mirror[T, P]) watchChanges(
	ctx context.Context, version string, changed func(before, after *T),
) (string, error) {
	// The API server ends the watch after a random time, so that nodes do not reconnect together. The client's longer
	// timeout detects a dead connection.
	duration := jitter(watchDuration)
	ctx, cancel := context.WithTimeout(ctx, duration+watchGrace)
	defer cancel()

	body, err := m.get(ctx, m.path, url.Values{
		"watch":               {"true"},
		"resourceVersion":     {version},
		"allowWatchBookmarks": {"true"},
		"timeoutSeconds":      {fmt.Sprint(int(duration.Seconds()))},
	})
	if errors.Is(err, ErrGone) {
		// The version is too old to watch from.
		return "", nil
	}
	if err != nil {
		return version, fmt.Errorf("watch %s: %w", m.path, err)
	}
	defer body.Close()
	m.setFailure(nil)

	for events := json.NewDecoder(body); ; {
		var event struct {
			Type   string          `json:"Type"`
			Object json.RawMessage `json:"Object"`
		}
		if err := events.Decode(&event); err != nil {
			// The stream has ended, normally or not. The next request shows whether the API server has failed.
			return version, nil
		}
		after := new(T)
		// After an error or an undecodable object, a change may be missing, so list again.
		if event.Type == "ERROR" || json.Unmarshal(event.Object, after) != nil {
			return "", nil
		}

		meta := P(after).Metadata()
		version = meta.ResourceVersion
		// A bookmark only advances the version.
		if event.Type == "BOOKMARK" {
			continue
		}

		m.mu.Lock()
		before := m.objects[meta.Key()]
		m.objects[meta.Key()], m.resourceVersion = after, version
		if event.Type == "DELETED" {
			delete(m.objects, meta.Key())
			after = nil
		}
		m.mu.Unlock()

		changed(before, after)
	}
}
