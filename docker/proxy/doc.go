// Package proxy is a Docker API proxy with which a plain `docker run` puts a container on the mesh, as
// scripts written for Weave Net expect.
//
// A [Proxy] rewrites the request that creates a container, replacing Docker's default network with
// one of weft's (see [rewriteCreate]), and optionally the response to an inspect. Everything else is
// forwarded unchanged, including raw streams. A [Backend] chooses the networks.
//
// Unknown JSON fields are preserved, because every Docker release adds some. Ambiguous requests are
// refused, because Docker might read them differently.
//
// The API is described in https://docs.docker.com/reference/api/engine/; for hijacked streams see
// "attach to a container" there.
package proxy
