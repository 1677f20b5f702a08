package main

import (
	"bytes"
	"context"
	"crypto/ecdh"
	"encoding/base64"
	"image"
	"image/color"
	"regexp"
	"strings"
	"testing"

	"github.com/makiuchi-d/gozxing"
	"github.com/makiuchi-d/gozxing/qrcode"

	"weft/api"
	"weft/api/routerclient"
)

// scan decodes a QR code from what a terminal shows: white blocks on black.
func scan(t *testing.T, output string) string {
	t.Helper()
	const scale = 4
	lines := strings.Split(strings.TrimSuffix(output, "\n"), "\n")
	picture := image.NewGray(image.Rect(0, 0, 2*len(lines)*scale, 2*len(lines)*scale))
	for row, line := range lines {
		line, set := strings.CutPrefix(line, "\x1b[97;40m")
		line, reset := strings.CutSuffix(line, "\x1b[0m")
		cells := []rune(line)
		if !set || !reset || len(cells) > 80 {
			t.Fatalf("line %d lacks its colors, or is too wide for a terminal: %q", row, line)
		}
		for x := range len(cells) * scale {
			for y := range 2 * scale {
				if c := cells[x/scale]; c == '█' || (c == '▀' && y < scale) || (c == '▄' && y >= scale) {
					picture.SetGray(x, 2*row*scale+y, color.Gray{Y: 255})
				}
			}
		}
	}

	bitmap, err := gozxing.NewBinaryBitmapFromImage(picture)
	if err != nil {
		t.Fatal(err)
	}

	// The picture needs no search for the code, which can mistake random data for a finder pattern.
	border := 4 * scale
	side := len([]rune(lines[0]))*scale - len("\x1b[97;40m\x1b[0m")*scale
	if bitmap, err = bitmap.Crop(border/2, border/2, side-border, side-border); err != nil {
		t.Fatal(err)
	}
	result, err := qrcode.NewQRCodeReader().Decode(bitmap, map[gozxing.DecodeHintType]any{gozxing.DecodeHintType_PURE_BARCODE: true})
	if err != nil {
		t.Fatalf("decode the QR code: %v\n%s", err, output)
	}
	return result.GetText()
}

func TestClientAdd(t *testing.T) {
	const gatewayKey, presharedKey = "HIgo9xNzJMWLKASShiTqIybxZ0U3wGLiUeJ1PKf8ykw=", "FpCyhws9cxwWoV4xELtfJvjJN+zQVRPISllRWgeopVE="
	const want = `[Interface]
PrivateKey = KEY
Address = 10.33.4.1/22
DNS = 10.32.0.2, weft.internal
MTU = 1280

[Peer]
PublicKey = ` + gatewayKey + `
PresharedKey = ` + presharedKey + `
AllowedIPs = 10.33.4.0/22, 10.32.0.2/32
Endpoint = 203.0.113.7:6783
PersistentKeepalive = 25
`

	dir := t.TempDir()
	requests := make(chan routerclient.ClientRequest, 1)
	defer serveRoutes(t, dir, []api.Route{{
		Method: "POST",
		Path:   "/clients",
		Handle: func(_ context.Context, q *api.Request) (any, error) {
			var in routerclient.ClientRequest
			err := q.DecodeJSON(&in) // rejects further fields, such as a private key
			requests <- in
			return map[string]any{
				"addresses":    []string{"10.33.4.1/22"},
				"dns":          "10.32.0.2",
				"domain":       "weft.internal",
				"mtu":          1280,
				"gatewayKey":   gatewayKey,
				"presharedKey": presharedKey,
				"allowedIPs":   []string{"10.33.4.0/22", "10.32.0.2/32"},
				"endpoint":     "203.0.113.7:6783",
				"keepalive":    25,
				"warnings":     []string{"mind the gap"},
			}, err
		},
	}})()

	add := func(flags ...string) (string, routerclient.ClientRequest) {
		t.Helper()
		var stdout, stderr bytes.Buffer
		a := newApp()
		a.stdout, a.stderr = &stdout, &stderr
		code := a.run(t.Context(), append([]string{"client", "add", "phone", "--run-dir", dir}, flags...))
		if code != 0 || !strings.Contains(stderr.String(), "weft: warning: mind the gap") {
			t.Fatalf("client add %v: exit status %d, want 0 and the router's warning in:\n%s", flags, code, &stderr)
		}
		return stdout.String(), <-requests
	}

	check := func(config string, in routerclient.ClientRequest) {
		t.Helper()
		text := regexp.MustCompile(`PrivateKey = (.*)`).FindStringSubmatch(config)
		if text == nil || strings.Replace(config, text[1], "KEY", 1) != want {
			t.Fatalf("got:\n%swant:\n%s", config, want)
		}
		raw, _ := base64.StdEncoding.DecodeString(text[1])
		key, err := ecdh.X25519().NewPrivateKey(raw)
		if err != nil || base64.StdEncoding.EncodeToString(key.PublicKey().Bytes()) != in.PublicKey {
			t.Errorf("the router got %s, which is not the public half of the printed key (%v)", in.PublicKey, err)
		}
	}

	check(add())
	code, in := add("--qr")
	check(scan(t, code), in)

	if _, in := add("--expires", "7d"); in.Expires != "168h0m0s" {
		t.Errorf("7d is sent as %q, want hours, which every router understands", in.Expires)
	}

	config, in := add("--public-key", gatewayKey, "--network", "shop,weft", "--expires", "8h", "--endpoint", "vpn")
	if strings.Contains(config, "\nPrivateKey") {
		t.Errorf("the configuration has a private key despite --public-key:\n%s", config)
	}
	if in.PublicKey != gatewayKey {
		t.Errorf("PublicKey = %v, want %v", in.PublicKey, gatewayKey)
	}
	if len(in.Networks) != 2 {
		t.Errorf("Networks = %+v, want 2", in.Networks)
	}
	if in.Expires != "8h0m0s" {
		t.Errorf("Expires = %q, want \"8h0m0s\"", in.Expires)
	}
	if in.Endpoint != "vpn" {
		t.Errorf("Endpoint = %q, want \"vpn\"", in.Endpoint)
	}
}
