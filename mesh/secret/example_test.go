package secret_test

import (
	"fmt"
	"slices"
	"strings"

	"weft/mesh/secret"
	"weft/peer"
)

// During a partition, one side evicts a host while the other rotates the secret. The package comment tells this story.
func Example() {
	m := newMesh("A", "B", "X", "Y")

	fmt.Println("1. The mesh of A, B and X is partitioned. A evicts X.")
	m.rotate("A", "A B X", "X")
	m.show("A")

	fmt.Println("2. B rotates the secret twice. X fetches it, and gives it to the new host Y.")
	m.rotate("B", "A B X", "")
	m.rotate("B", "A B X", "")
	m.fetch("X", "B")
	m.join("Y", "X", "B")
	m.show("B")

	fmt.Println("3. The partition heals. A fetches B's keyring.")
	m.fetch("A", "B")
	m.show("A")

	fmt.Println("4. B fetches A's keyring.")
	m.fetch("B", "A")
	m.show("B")

	fmt.Println("5. A fetches B's keyring again.")
	m.fetch("A", "B")
	m.show("A")

	// Output:
	// 1. The mesh of A, B and X is partitioned. A evicts X.
	//    A has a1; former: none; evicted: X; admits: A B
	// 2. B rotates the secret twice. X fetches it, and gives it to the new host Y.
	//    B has b2; former: b1; evicted: none; admits: A B X Y
	// 3. The partition heals. A fetches B's keyring.
	//    A has a1; former: none; evicted: X; admits: A B
	// 4. B fetches A's keyring.
	//    B has b3; former: a1 b1 b2; evicted: X; admits: A B
	// 5. A fetches B's keyring again.
	//    A has b3; former: a1 b1 b2; evicted: X; admits: A B
}

// mesh is a few hosts without a network. Its methods make the calls that package mesh makes.
type mesh struct {
	names       []string
	identities  map[string]*peer.Identity
	keyrings    map[string]secret.Keyring
	secretNames map[string]string // by the secret's bytes; "b2" was created by B, and has the number 2
}

func newMesh(names ...string) *mesh {
	m := &mesh{
		names:       names,
		identities:  map[string]*peer.Identity{},
		keyrings:    map[string]secret.Keyring{},
		secretNames: map[string]string{},
	}
	for _, name := range names {
		m.identities[name] = must(peer.NewIdentity())
	}
	return m
}

// rotate is `weft evict`, or `weft token --rotate` if no host is evicted.
func (m *mesh) rotate(host, members, evicted string) {
	m.set(host, must(m.keyrings[host].Evict(m.identities[host], m.ids(members), m.ids(evicted))))
}

// fetch is what a host does when a member's record shows a secret that is new to it.
func (m *mesh) fetch(host, from string) {
	theirs := must(secret.ParseSignedKeyring(m.keyrings[from].EncodeSigned()))
	merged, _ := m.keyrings[host].Reconcile(m.identities[host].ID(), theirs, false)
	m.set(host, merged)
}

// join launches a host with the token of another. The member that admits it lists it from then on.
func (m *mesh) join(host, tokenFrom, member string) {
	id := m.identities[host].ID()
	token := secret.Keyring{Number: m.keyrings[tokenFrom].Number, Current: m.keyrings[tokenFrom].Current}
	m.set(host, secret.Keyring{}.WithToken(id, token, nil))
	if m.admits(member, host) {
		m.set(member, m.keyrings[member].With(id))
	}
}

func (m *mesh) admits(member, host string) bool {
	identity := m.identities[host].Public()
	return m.keyrings[member].Admits(identity, m.keyrings[host].Proof(identity))
}

func (m *mesh) set(host string, k secret.Keyring) {
	m.keyrings[host] = k
	if key := string(k.Current.Bytes()); m.secretNames[key] == "" {
		m.secretNames[key] = fmt.Sprint(strings.ToLower(host), k.Number)
	}
}

func (m *mesh) ids(names string) (ids []peer.ID) {
	for name := range strings.FieldsSeq(names) {
		ids = append(ids, m.identities[name].ID())
	}
	return ids
}

func (m *mesh) show(host string) {
	k := m.keyrings[host]
	var former, evicted, admitted []string
	for _, s := range k.Former {
		former = append(former, m.secretNames[string(s.Bytes())])
	}
	for _, name := range m.names {
		if k.HasEvicted(m.identities[name].ID()) {
			evicted = append(evicted, name)
		}
		if m.admits(host, name) {
			admitted = append(admitted, name)
		}
	}

	fmt.Printf("   %s has %s; former: %s; evicted: %s; admits: %s\n",
		host, m.secretNames[string(k.Current.Bytes())], list(former), list(evicted), list(admitted))
}

func list(names []string) string {
	if len(names) == 0 {
		return "none"
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
