// Package selection decides which targets a command of the CLI covers. It does no I/O.
package selection
