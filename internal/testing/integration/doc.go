// Package integration tests several parts together on one host. The tests live here because the parts do not import
// each other.
package integration
