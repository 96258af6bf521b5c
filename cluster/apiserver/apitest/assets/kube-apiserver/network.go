package main

import (
	"context"
	"net"

	"github.com/clusterparts/clusterparts"
)

// heldNetwork gives the API a listener that is already open, and that accepts nothing until released is closed.
type heldNetwork struct {
	clusterparts.SystemNetwork
	listener net.Listener
	released chan struct{}
}

func (n *heldNetwork) Listen(context.Context, string, string) (net.Listener, error) {
	return heldListener{n.listener, n.released}, nil
}

type heldListener struct {
	net.Listener
	released <-chan struct{}
}

func (l heldListener) Accept() (net.Conn, error) {
	<-l.released
	return l.Listener.Accept()
}
