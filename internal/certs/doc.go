// Package certs issues certificates for small clusters and tests, reloads certificate files when they change, and
// builds configurations for mutual TLS between nodes.
package certs
