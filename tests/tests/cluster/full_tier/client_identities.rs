//! What a client's identity can and cannot know or do.
