// Package certs creates CAs and signs certificates, reloads certificate files when they change, and builds
// configurations for mutual TLS between nodes.
//
// [CA] is the one implementation behind the CA of a cluster's nodes, the CA of its API server, and [Authority].
package certs
