// Package grpctest has only tests: calls of a real gRPC client to real gRPC servers through a gateway.
package grpctest
