// Package certs creates CAs and signs certificates, derives both from shared secrets, reloads the files of certificates
// and secrets when they change, and builds configurations for mutual TLS between nodes.
//
// [CA] is the one implementation behind the CA of a cluster's nodes, the CA of its API server, and [Authority].
// [FixedCA] is the one behind founding tokens and shared secrets.
package certs
