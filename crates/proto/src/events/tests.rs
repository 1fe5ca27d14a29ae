use weft_types::EventKind;
use weft_types::codec::decode;

#[test]
fn every_kind_keeps_the_position_under_which_it_is_stored() {
    let kinds = (0..128).filter_map(|position| decode::<EventKind>(&[position]).ok());
    let names: Vec<String> = kinds.map(|kind| format!("{kind:?}")).collect();
    assert_eq!(names, Vec::from_iter(include_str!("../../released/event-kinds.txt").lines()));
}
