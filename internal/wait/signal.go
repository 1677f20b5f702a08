package wait

// Signal tells the goroutine that receives from c to look for work. It never blocks. With a capacity of one, c
// merges all signals that arrive while the receiver is busy, and loses none.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
