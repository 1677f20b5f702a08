package stubs

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"weft/mesh"
	"weft/mesh/wire"
)

// This file speaks the part of memberlist's protocol that a healthy member uses. A message is its type, followed by
// MessagePack. An encrypted one is the version 1, a nonce, and AES-GCM.
const (
	typePing         = 0
	typeIndirectPing = 1
	typeAck          = 2
	typeSuspect      = 3
	typeAlive        = 4
	typeDead         = 5
	typePushPull     = 6
	typeCompound     = 7
	typeEncrypted    = 10
	typeChecksummed  = 12

	encryptionVersion = 1
	maxStream         = 8 << 20
)

// versions are the lowest, highest and current version of memberlist, and then of its delegate.
var versions = []byte{1, 5, 2, 0, 0, 0}

// fields are the contents of an outgoing message.
type fields = map[string]any

var msgpack codec.MsgpackHandle

func encode(kind byte, values ...fields) []byte {
	var body []byte
	encoder := codec.NewEncoderBytes(&body, &msgpack)
	for _, v := range values {
		// MustEncode panics only for types that MessagePack lacks.
		encoder.MustEncode(v)
	}
	return append([]byte{kind}, body...)
}

func (g *gossip) sendMessage(m *member, kind byte, v fields) {
	g.send(m, g.aead.Seal([]byte{encryptionVersion}, nil, encode(kind, v), nil))
}

// probe sends the real host its share of probes: every member pings one host each second.
func (g *gossip) probe() {
	var n uint32
	for range time.Tick(time.Second) {
		m := g.f.random()
		n++
		g.sendMessage(m, typePing, fields{
			"SeqNo":      n,
			"Node":       g.f.host.Load().Name(),
			"SourceAddr": m.control.AsSlice(),
			"SourcePort": mesh.DefaultGossipPort,
			"SourceNode": m.record.Name(),
		})
	}
}

func (g *gossip) handlePacket(m *member, packet []byte) error {
	b, err := g.aead.Open(nil, nil, packet[min(1, len(packet)):], nil)
	if err != nil {
		return err
	}
	return g.handleMessage(b, func(seq uint32) { g.sendMessage(m, typeAck, fields{"SeqNo": seq}) })
}

// handleMessage acknowledges probes, and lets a suspected member refute.
func (g *gossip) handleMessage(b []byte, ack func(seq uint32)) (err error) {
	in := wire.Reader{Rest: b}
	var message struct {
		SeqNo, Incarnation uint32
		Node               string
	}

	switch kind := in.U8(); kind {
	case typeChecksummed:
		in.Take(4)
		return g.handleMessage(in.Rest, ack)
	case typeCompound:
		for lengths := (wire.Reader{Rest: in.Take(2 * int(in.U8()))}); len(lengths.Rest) > 0; {
			err = errors.Join(err, g.handleMessage(in.Take(int(lengths.U16())), ack))
		}
	case typePing, typeIndirectPing:
		if err = codec.NewDecoderBytes(in.Rest, &msgpack).Decode(&message); err == nil {
			ack(message.SeqNo)
		}
	case typeSuspect, typeDead:
		err = codec.NewDecoderBytes(in.Rest, &msgpack).Decode(&message)
		m := g.f.byName[message.Node]
		if m != nil && m.incarnation.CompareAndSwap(message.Incarnation, message.Incarnation+1) {
			g.f.suspicions.Add(1)
			g.sendMessage(g.f.random(), typeAlive, m.state("Node"))
		}
	}
	return errors.Join(err, in.Err)
}

// state describes a live member. Messages differ in the field that holds its name.
func (m *member) state(nameField string) fields {
	return fields{
		nameField:     m.record.Name(),
		"Addr":        m.control.AsSlice(),
		"Port":        mesh.DefaultGossipPort,
		"Meta":        m.signed,
		"Incarnation": m.incarnation.Load(),
		"Vsn":         versions,
	}
}

// serveStream answers a probe over TCP, or a join with the state of all members.
func (g *gossip) serveStream(_ *member, conn net.Conn) error {
	header := make([]byte, 5)
	if _, err := io.ReadFull(conn, header); err != nil {
		return err
	}
	sealed := make([]byte, max(1, min(binary.BigEndian.Uint32(header[1:]), maxStream)))
	if _, err := io.ReadFull(conn, sealed); err != nil {
		return err
	}
	request, err := g.aead.Open(nil, nil, sealed[1:], header)
	if err != nil {
		return err
	}

	var reply []byte
	ack := func(seq uint32) { reply = encode(typeAck, fields{"SeqNo": seq}) }
	if len(request) > 0 && request[0] == typePushPull {
		all := []fields{{"Nodes": len(g.f.members)}}
		for _, m := range g.f.members {
			all = append(all, m.state("Name"))
		}
		reply = encode(typePushPull, all...)
	} else if err := g.handleMessage(request, ack); err != nil {
		return err
	}

	header = binary.BigEndian.AppendUint32([]byte{typeEncrypted}, uint32(1+len(reply)+g.aead.Overhead()))
	_, err = conn.Write(g.aead.Seal(append(header[:len(header):len(header)], encryptionVersion), nil, reply, header))
	return err
}
