// Package integration contains weft's black-box tests. They run the built binary on several hosts, each a set of
// namespaces with its own Docker daemon where needed, and use only the CLI and the network. They require root:
// without it they are skipped, or fail if CI=true. They take most of an hour, so `go test ./...` omits them: run
// `make test test-system`, or select tests with -run.
//
// Hosts of earlier releases (release_test.go) run a binary built from that release's commit.
//
// Tests run in parallel and mostly wait. The longest are in the files that sort first, because Go starts parallel
// tests roughly in that order and a long test that starts last delays the whole run.
package integration
