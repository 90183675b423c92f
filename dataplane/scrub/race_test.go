//go:build race

package scrub

// The race detector slows the randomized tests down 3-5x, so it runs fewer seeds by default. "make test" runs the full
// number without it.
func init() {
	*simulations = 100
	*invariantSeeds = 25
}
