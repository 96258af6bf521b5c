// Package sitetest has a test alone: PostgreSQL, Redis, nginx and a Go service run from their manifests on three
// machines, behind a host name with TLS. It needs Linux, root and Debian's packages of these programs:
//
//	testdata/download DIR && CLUSTERPARTS_DEBIAN_PACKAGES=DIR go test -v .
//
// ".ci/nightly containers applications" does that.
package sitetest
