// Package gateway takes requests from outside to the endpoints of services.
package gateway
