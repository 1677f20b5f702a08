package report

// Parts of the messages for a host that cannot reach the private addresses in its token or invitation.
const (
	// PrivateAddresses states the finding.
	PrivateAddresses = "all addresses to join are private"
	// OpenPublicPort is what the operator must do first.
	OpenPublicPort = "if that host is in another network, open weft's TCP and UDP port there"
	// ConnectPublic is the hint for a running router.
	ConnectPublic = OpenPublicPort + ", and run: weft connect PUBLIC-ADDRESS"
)
