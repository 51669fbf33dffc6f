package core

// packer collects the data of small files into a shared block.
type packer struct {
	block *upload // nil while it is empty
	bytes int
}

// add moves a part from its own block to the shared one.
func (k *packer) add(p *part) {
	if k.block == nil {
		k.block = p.upload
	} else {
		k.block.parts = append(k.block.parts, p)
		p.upload = k.block
	}
	for i := range p.spans {
		p.spans[i].blockOff += uint32(k.bytes)
	}
	k.bytes += p.bytes
}

// mayShare reports whether a part is small enough for a shared block.
func (wb *writeBack) mayShare(p *part) bool {
	return p.upload != nil && p.bytes <= wb.c.cfg.BlockSize/4
}

// publishAged starts to publish the data that is older than DirtyAge. If there
// is any, it includes data of half that age, so that more files share a block.
func (wb *writeBack) publishAged() {
	var k packer
	var files []*file
	age := wb.c.cfg.DirtyAge
	for e := wb.buf.aged.Front(); e != nil; e = wb.buf.aged.Front() {
		f := e.Value.(*file)
		if f.dirtySince+age > wb.c.now {
			break
		}
		switch {
		case f.unlinkedAndClosed():
			f.dirtySince = wb.c.now
			wb.buf.aged.MoveToBack(e)
		default:
			age = wb.c.cfg.DirtyAge / 2
			wb.publishShared(f, &k)
			files = append(files, f)
		}
	}
	wb.uploadShared(&k)
	for _, f := range files {
		wb.advance(f)
	}
}

// publishShared is startPublish for a file whose data may share a block with
// other files. A block is shared only if all its Writes can be logged together
// as soon as it is durable.
func (wb *writeBack) publishShared(f *file, k *packer) {
	free := f.loggedParts == len(f.parts)
	before := f.dirty.cost()
	var blocks []*part
	for _, p := range wb.makeParts(f, f.dirty.takeAll(), before, lazyInline) {
		if p.upload != nil {
			blocks = append(blocks, p)
		}
	}
	if !free || len(blocks) != 1 || !wb.mayShare(blocks[0]) {
		wb.uploadEach(blocks)
		return
	}
	if k.bytes+blocks[0].bytes > wb.c.cfg.BlockSize {
		wb.uploadShared(k)
	}
	k.add(blocks[0])
}

// uploadShared stores the collected parts as one block.
func (wb *writeBack) uploadShared(k *packer) {
	b := k.block
	if b == nil {
		return
	}
	if len(b.parts) > 1 {
		b.data = make([]byte, k.bytes)
		for _, p := range b.parts {
			for i := range p.spans {
				s := &p.spans[i]
				end := int(s.blockOff) + copy(b.data[s.blockOff:], s.data)
				s.data = b.data[s.blockOff:end:end]
			}
		}
	}
	wb.uploadParts(b)
	*k = packer{}
}
