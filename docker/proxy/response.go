package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
)

// editResponse forwards a request. If Docker responds with the given status, edit may change the JSON
// object in the response, which describes the container with the given ID.
func (p *Proxy) editResponse(
	w http.ResponseWriter, r *http.Request, status int, edit func(id string, body *object) error,
) {
	// Copy the reverse proxy, because the hook is for this request only.
	proxy := p.passthrough
	proxy.ModifyResponse = func(res *http.Response) error {
		if res.StatusCode != status {
			return nil
		}

		text, err := io.ReadAll(res.Body)
		res.Body.Close()
		body, parseErr := parseObject(text)
		var id string
		if err := errors.Join(err, parseErr, json.Unmarshal(body.get("Id"), &id)); err != nil {
			return fmt.Errorf("read Docker's response: %w", err)
		}

		if err := edit(id, &body); err != nil {
			return err
		}

		// The body has changed, so replace its length and any chunked encoding.
		text = append(encode(body), '\n')
		res.Body, res.ContentLength, res.TransferEncoding = io.NopCloser(bytes.NewReader(text)), int64(len(text)), nil
		res.Header.Set("Content-Length", strconv.Itoa(len(text)))
		return nil
	}

	proxy.ServeHTTP(w, r)
}

// finishCreate connects a new container to its further networks, since Docker before 25 accepts only
// one at creation, and adds the proxy's warning to Docker's.
func (p *Proxy) finishCreate(ctx context.Context, rewritten rewrittenCreate, id string, body *object) error {
	for _, e := range rewritten.extraEndpoints {
		if err := p.opts.Backend.Connect(ctx, id, e); err != nil {
			// The client gets an error and no ID, so it could not remove the container itself.
			return errors.Join(err, p.opts.Backend.Remove(context.WithoutCancel(ctx), id))
		}
	}

	if rewritten.warning != nil {
		var warnings []string
		// The field may be missing.
		_ = json.Unmarshal(body.get("Warnings"), &warnings)
		body.set("Warnings", append(warnings, rewritten.warning.Error()))
	}
	return nil
}

var inspectPath = regexp.MustCompile(`^(/v[0-9.]+)?/containers/.+/json$`)

// rewriteInspect reports a container's mesh interface in the fields that describe Docker's default
// bridge. Docker 29 omits these fields, so they are added.
func (p *Proxy) rewriteInspect(id string, body *object) error {
	addr, mac := p.opts.Interface(id)
	// A container that is not on the mesh keeps Docker's values.
	if !addr.IsValid() {
		return nil
	}

	settings, err := parseObject(body.get("NetworkSettings"))
	if err != nil {
		return fmt.Errorf("read the container's network settings: %w", err)
	}

	settings.set("IPAddress", addr.Addr())
	settings.set("IPPrefixLen", addr.Bits())
	settings.set("MacAddress", mac)
	if p.opts.IPv6 != nil {
		if addr := p.opts.IPv6(id); addr.IsValid() {
			settings.set("GlobalIPv6Address", addr.Addr())
			settings.set("GlobalIPv6PrefixLen", addr.Bits())
		}
	}
	body.set("NetworkSettings", settings)
	return nil
}
