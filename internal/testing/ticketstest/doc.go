// Package ticketstest has the clients for the trials of examples/tickets. Its own tests run that service as real
// processes under faults and through rollouts; those of bench deploy it. Only test code imports the package.
package ticketstest
