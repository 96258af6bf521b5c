// Package kerneltest tests package cluster with real packets, between machines that are network namespaces. These tests
// have a binary of their own because it may run itself again in a user namespace.
package kerneltest
