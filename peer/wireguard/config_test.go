package wireguard

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"weft/peer"
)

// The test prints the values that contain a secret key in every format.
func TestConfigDoesNotPrintSecrets(t *testing.T) {
	id := mustIdentity(t)
	opts := Options{Interface: "weftwg", PrivateKey: id.WireGuardPrivate()}
	cfg := PeerConfig{PublicKey: id.WireGuardPublic(), PresharedKey: id.JoinPrivate()}

	var out bytes.Buffer
	for _, v := range []any{opts, &opts, cfg, &cfg, []PeerConfig{cfg},
		deviceStep{verb: stepAdd, key: cfg.PublicKey, psk: &cfg.PresharedKey}} {
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%x", "%X", "%d", "%q"} {
			fmt.Fprintf(&out, verb+"\n", v)
		}
		slog.New(slog.NewTextHandler(&out, nil)).Info("m", "v", v)
		slog.New(slog.NewJSONHandler(&out, nil)).Info("m", "v", v)
	}

	for name, secret := range map[string]peer.Key{"private": opts.PrivateKey, "preshared": cfg.PresharedKey} {
		for _, text := range []string{
			base64.StdEncoding.EncodeToString(secret[:])[:20], hex.EncodeToString(secret[:])[:20],
			strings.ToUpper(hex.EncodeToString(secret[:])[:20]), strings.Trim(fmt.Sprint(secret[:6]), "[]"),
			strings.Trim(fmt.Sprintf("%#v", secret[:4])[6:], "{}"),
		} {
			if i := strings.Index(out.String(), text); i >= 0 {
				t.Errorf("the %s key was printed: …%.60s…", name, out.String()[max(0, i-40):])
			}
		}
	}
}

func mustIdentity(t testing.TB) *peer.Identity {
	t.Helper()
	id, err := peer.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	return id
}
