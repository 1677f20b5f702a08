package report

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"weft/internal/stringers"
)

// States of a Client.
const (
	ClientConnected = "connected" // it has completed a handshake in the last three minutes
	ClientOffline   = "offline"
	ClientSuspended = "suspended" // a notice explains why it cannot connect
)

// ClientPrefix and a client's name form the container ID of its DNS records.
const ClientPrefix = "client:"

// ClientDNSKey is the key of the occupant that has the address at which a host's clients query its DNS server.
const ClientDNSKey = "weft:client-dns"

// OfClient reports whether a record is the name of a WireGuard client, on any host.
func (e DNSEntry) OfClient() bool { return strings.HasPrefix(e.Container, ClientPrefix) }

// Client is a standard WireGuard client for which this host is the gateway.
type Client struct {
	Name      string         `json:"Name"`
	State     string         `json:"State"`
	Addresses []netip.Prefix `json:"Addresses"`          // each with its subnet's length
	Networks  []string       `json:"Networks,omitempty"` // the name of each address's network, or else its subnet
	PublicKey string         `json:"PublicKey"`
	Created   time.Time      `json:"Created"`
	Expires   time.Time      `json:"Expires,omitzero"` // zero: never

	// The remaining fields start afresh with the tunnel device, as after a reboot.
	Endpoint      string    `json:"Endpoint,omitempty"` // where its last packet came from
	LastHandshake time.Time `json:"LastHandshake,omitzero"`
	RxBytes       int64     `json:"RxBytes"` // received from the client
	TxBytes       int64     `json:"TxBytes"`
}

// CountClients summarizes clients, as in "3 (1 connected, 2 offline)".
func CountClients(clients []Client) string {
	states := []string{ClientConnected, ClientOffline, ClientSuspended}
	return countByState(clients, func(c Client) string { return c.State }, states)
}

// RenderClients formats the table that `weft client ls` prints.
func RenderClients(clients []Client, now time.Time) string {
	rows := [][]string{
		{"NAME", "STATE", "ADDRESSES", "ENDPOINT", "HANDSHAKE", "RECEIVED", "SENT", "EXPIRES", "NETWORKS"},
	}
	for _, client := range clients {
		addrs := stringers.Strings(client.Addresses)

		handshake, expires := "never", "never"
		if !client.LastHandshake.IsZero() {
			handshake = roughDuration(now.Sub(client.LastHandshake)) + " ago"
		}
		if !client.Expires.IsZero() {
			expires = "in " + roughDuration(client.Expires.Sub(now))
		}

		rows = append(rows, []string{
			client.Name, client.State, strings.Join(addrs, ","), client.Endpoint,
			handshake, formatBytes(client.RxBytes), formatBytes(client.TxBytes), expires,
			strings.Join(client.Networks, ","),
		})
	}
	return renderRows(rows)
}

// roughDuration formats a duration in the largest unit of which it has at least two.
func roughDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%dd", d.Round(day)/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%dh", d.Round(time.Hour)/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%dm", d.Round(time.Minute)/time.Minute)
	}
	return fmt.Sprintf("%ds", max(d, 0).Round(time.Second)/time.Second)
}

// formatBytes formats a size in decimal units, as in "1.5MB".
func formatBytes(n int64) string {
	if n < 1000 {
		return fmt.Sprintf("%dB", n)
	}
	size := float64(n) / 1000
	units := "kMGTPE"
	// From 999.95 on, a size would be printed as 1000.0.
	for ; size >= 999.95; units = units[1:] {
		size /= 1000
	}
	return fmt.Sprintf("%.1f%cB", size, units[0])
}
