// Package podpipe reads the output of a pod's process or command from a pipe or a terminal, for both runners.
//
// A pipe's end does not tell that its process has ended, since a child may hold the pipe for ever. So the caller waits
// for the process, and then calls Finish, which bounds the time that Copy still takes.
//
// [CancellingReader] and [CancellingWriter] end a call when one of its caller's streams fails.
package podpipe
