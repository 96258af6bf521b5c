// Package netns makes network namespaces and runs code, listens and dials in them. Package cluster uses it for pods;
// the examples and, through package nstest, the tests use it for machines. The six parts do not need it. Only Reexec,
// which cluster never calls, reads the program's arguments and environment.
//
// Go moves goroutines between threads, and a namespace belongs to a thread. So whatever happens in another namespace
// happens on a thread of its own, which is thrown away afterwards. Sockets stay in the namespace they were made in and
// can then be used from anywhere. Dialing is too frequent for that: it borrows a thread just to make the socket.
package netns
