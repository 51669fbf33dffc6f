# The dataset in STORE has eight shards and many samples of 16 KiB. Reading computes their checksums.
fill() {
	mkdir "$STORE/shards" "$STORE/samples"
	head -c $((BYTES / 2)) /dev/urandom | split -b $((BYTES / 16)) - "$STORE/shards/"
	head -c $((FILES / 4 * 16384)) /dev/urandom | split -a 5 -b 16384 - "$STORE/samples/"
	for part in shards samples; do
		(cd "$STORE/$part" && cksum -- *) >"$STORE/$part.sums"
	done
}

prepare() { :; }

shards() { (cd "$STORE/shards" && cksum -- *) >shards.sums; }

samples() { (cd "$STORE/samples" && cksum -- *) >samples.sums; }

check() {
	cmp shards.sums "$STORE/shards.sums"
	cmp samples.sums "$STORE/samples.sums"
}
