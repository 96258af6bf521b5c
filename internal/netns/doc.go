// Package netns creates network namespaces, and runs code, listens and dials in them. Package cluster uses netns for
// pods; the examples and, through package nstest, the tests use it to simulate machines. The six parts do not need
// netns. Only Reexec, which cluster never calls, reads the program's arguments and environment.
//
// Go moves goroutines between threads, and a namespace belongs to a thread. Code for another namespace therefore runs
// on a dedicated thread, which is discarded afterwards. A socket stays in the namespace in which it was created, and
// can then be used from any thread. Dialing is too frequent for a dedicated thread, so it borrows a thread just to
// create the socket.
package netns
