// Package silence tells an endpoint that has gone silent, such as a machine without power, from one that is only slow.
//
// A [Monitor] watches the connections to one endpoint while requests are in flight. A slow server sends no data, but
// its kernel still acknowledges packets, also when the server reads nothing or its accept backlog is full. So the
// Monitor turns on TCP keep-alive for one connection, and asks the local kernel when the peer was last heard. Only if
// packets go unacknowledged does it dial the endpoint:
//
//	dials         connections                    result
//	no response   none is acknowledged           the endpoint is silent; after Timeout all its connections are aborted
//	a response    one is not acknowledged        that connection is aborted, as a firewall has probably forgotten it
//
// TCP_USER_TIMEOUT is not used, because it also ends an upload to a server that reads slowly. HTTP/2 pings are not
// used, because gRPC servers hang up on frequent ones.
//
// Only Linux reports acknowledgements. Elsewhere, and for a connection that hides its socket, an endpoint that sends no
// data is dialed, and counts as silent if the dials get no response.
package silence
