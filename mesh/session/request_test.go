package session

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/mesh/secret"
)

// requestScene is both sides of a handshake with a request.
type requestScene struct {
	dialer         Dialer
	responder      Responder
	server, client Known // as the other side knows it
	admitted       []string
}

func newRequestScene(t testing.TB) *requestScene {
	x := &requestScene{
		dialer:    Dialer{Identity: wireIdentity(t), Secret: wireSecret(t)},
		responder: Responder{Identity: wireIdentity(t), Secret: wireSecret(t)},
	}
	admit := func(request []byte) bool {
		x.admitted = append(x.admitted, string(request))
		return true
	}
	x.server = Known{Key: x.responder.Identity.JoinPublic(), Context: []byte("context")}
	x.client = Known{Key: x.dialer.Identity.JoinPublic(), Context: []byte("context"), Admit: admit}
	x.responder.Caller = func() (Known, bool) { return x.client, true }
	return x
}

// run sends a request, which the server answers with "reply".
func (x *requestScene) run(t *testing.T, conn, serverEnd net.Conn, request string) (reply []byte, err error) {
	served := make(chan struct{})
	defer func() { <-served }()
	defer conn.Close()
	go func() {
		defer close(served)
		if s, err := x.responder.Accept(t.Context(), serverEnd); err == nil {
			_ = s.WriteMsg([]byte("reply"))
			_ = s.Close()
		}
	}()

	s, err := x.dialer.Request(t.Context(), conn, x.server, []byte(request))
	if err != nil {
		return nil, err
	}
	return s.ReadMsg(MaxMsg)
}

func TestRequest(t *testing.T) {
	for _, request := range []string{"a request", strings.Repeat("x", MaxRequest)} {
		x := newRequestScene(t)
		a, b := net.Pipe()
		tap := newWireTap(a, whole)
		reply, err := x.run(t, tap, b, request)
		if err != nil {
			t.Errorf("a request of %d bytes: the exchange failed: %v", len(request), err)
		}
		if string(reply) != "reply" {
			t.Errorf("a request of %d bytes: got %q, want \"reply\"", len(request), reply)
		}
		if len(x.admitted) != 1 {
			t.Errorf("a request of %d bytes: admitted %d times, want once", len(request), len(x.admitted))
		} else if x.admitted[0] != request {
			t.Errorf("a request of %d bytes: admitted as %.40q, want %.40q", len(request), x.admitted[0], request)
		}
		if bytes.Contains(tap.out.Bytes(), []byte(request)) {
			t.Error("the request was sent unencrypted")
		}
	}
}

func TestRequestIsDeclined(t *testing.T) {
	for name, change := range map[string]func(*requestScene){
		"wrong secret":    func(x *requestScene) { x.dialer.Secret = secret.New() },
		"another client":  func(x *requestScene) { x.dialer.Identity = wireIdentity(t) },
		"another server":  func(x *requestScene) { x.responder.Identity = wireIdentity(t) },
		"another context": func(x *requestScene) { x.client.Context = []byte("other") },
		"not admitted":    func(x *requestScene) { x.client.Admit = func([]byte) bool { return false } },
		"no caller":       func(x *requestScene) { x.responder.Caller = nil },
		"unknown caller":  func(x *requestScene) { x.responder.Caller = func() (Known, bool) { return x.client, false } },
	} {
		x := newRequestScene(t)
		change(x)
		a, b := net.Pipe()
		if _, err := x.run(t, a, b, "a request"); !errors.Is(err, ErrDeclined) || len(x.admitted) > 0 {
			t.Errorf("%s: error = %v with %q admitted, want ErrDeclined and nothing", name, err, x.admitted)
		}
	}
}

func FuzzRequest(f *testing.F) {
	x := newRequestScene(f)
	f.Add([]byte("weft\xfe\xfe\x00\x40" + strings.Repeat("a", 64)))
	f.Add([]byte("weft\xfe\xfe\x00\x00"))
	f.Add([]byte("weft\xfe\xfe\xff\xff" + strings.Repeat("a", 64)))
	f.Add([]byte("weft\x01\x01"))
	f.Fuzz(func(t *testing.T, in []byte) {
		if _, err := x.responder.Accept(t.Context(), newWireScript(in)); err == nil || len(x.admitted) > 0 {
			t.Errorf("the server accepted %x", in)
		}
		if _, err := x.dialer.Request(t.Context(), newWireScript(in), x.server, nil); err == nil {
			t.Errorf("the client accepted %x", in)
		}
	})
}

// An unauthenticated peer cannot make the server allocate more than a request's size.
func TestOversizedRequestIsNotRead(t *testing.T) {
	x := newRequestScene(t)
	head := binary.BigEndian.AppendUint16([]byte("weft\xfe\xfe"), message1Len+MaxRequest+1)
	if _, err := x.responder.Accept(t.Context(), newWireScript(head)); !errors.Is(err, ErrTooBig) {
		t.Errorf("Accept returned %v, want ErrTooBig", err)
	}
}

// Nor can it hold a connection open. The time is virtual.
func TestSilentClientIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		began := time.Now()
		_, err := newRequestScene(t).responder.Accept(t.Context(), server)
		if waited := time.Since(began); err == nil || waited != handshakeTimeout {
			t.Errorf("Accept returned %v after %v, want an error after %v", err, waited, handshakeTimeout)
		}
	})
}
